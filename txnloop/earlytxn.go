package txnloop

import (
	"context"
	"sync/atomic"

	"github.com/ktxn/ktxn/internal/loop/looptxn"
	"github.com/ktxn/ktxn/internal/loop/member"
)

// earlyTxn is the transaction of a call that may write before it returns.
type earlyTxn struct {
	join     func() error // opens the transaction for the rest of the call; see member.Call.Join
	txns     *looptxn.Transactions
	work     context.Context // is canceled StopTimeout after a stop
	produced *atomic.Int64   // counts the output records; see member.Call.Produced

	turn    chan struct{} // a one-slot channel that guards what follows, and is held while writing
	joined  bool          // join has been called, successfully or not
	joinErr error         // the result of join
}

// err returns why the call could not join the transaction, or nil. e may be nil. The call must have ended.
func (e *earlyTxn) err() error {
	if e == nil {
		return nil
	}
	return e.joinErr
}

// startWrite writes the held output in a new goroutine. It first waits for the previous write, or until ctx is done.
func (t *Tx) startWrite(ctx context.Context) {
	select {
	case t.txn.turn <- struct{}{}:
		go func() {
			_ = t.write() // Finish reads the error
			<-t.txn.turn
		}()
	case <-ctx.Done():
	}
}

// write joins the transaction and produces the held output. The caller holds t.txn.turn.
func (t *Tx) write() error {
	e := t.txn
	t.mu.Lock()
	running := t.running
	t.mu.Unlock()
	if !running {
		return ErrTxDone
	}
	if !e.joined { // only once: if the transaction failed meanwhile, a new one would lack the first part
		e.joinErr = e.join()
		e.joined = true
	}
	held, _ := t.takeHeld()
	if e.joinErr != nil {
		member.Discard(held)
		return e.joinErr
	}
	// In an outage, Produce waits for buffer space. A stop must end that wait, or the handler counts as
	// stuck. It must not drop the records afterward, since a call that returns in time is still committed.
	ctx, cancel := context.WithCancel(context.WithoutCancel(e.work))
	defer context.AfterFunc(e.work, cancel)()
	e.produced.Add(int64(len(held)))
	for _, o := range held {
		e.txns.Produce(ctx, o.Record, o.Promise)
	}
	return nil
}
