package txnloop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Tx is the transaction, as one call of the handler sees it. It is safe for concurrent use.
// Once the handler has returned, its methods have no effect and report [ErrTxDone].
type Tx struct {
	ctx, values context.Context // of the handler, and the same without its end

	late     func(error)   // reports a call after the end that has no other way to
	read     []*kgo.Record // the input as it was read
	copies   []kgo.Record  // the input as the handler has it
	topics   []string      // of the input, to which it must not be forwarded
	oneTopic bool          // the producer ignores the Topic of records

	// The member's goroutine does all that needs the session. For each function that it receives it
	// begins the transaction, writes what is held, and calls the function.
	requests chan func(*txnsession.Session, error)
	done     chan struct{} // closed at the end of the call

	mu        sync.Mutex // guards what follows
	running   bool
	held      []heldRecord
	heldBytes int
	index     map[*kgo.Record]int // of copies; made when it is needed
	rejected  map[int]error
	misuse    error         // ends Run
	timeLimit time.Duration // see Each
	left      int           // records at the end of the input that Each has not begun

}

// heldRecord is a record that is written when the handler has returned.
type heldRecord struct {
	record  *kgo.Record
	promise func(*kgo.Record, error)
}

const (
	// maxHeldBytes is how much output a call may hold back.
	maxHeldBytes = 64 << 20
	// recordOverhead is about the size of a kgo.Record.
	recordOverhead = 200
)

// Produce writes r in the transaction. If r cannot be written, nothing of the call is
// committed, so promise may be nil. Do not change r afterwards.
//
// Records are held back until the handler returns, so that no transaction is open while it
// works. The handler must therefore not wait for a promise. Only beyond 64 MiB are they
// written at once; ctx limits the wait for that, and never drops the record. A promise
// without an error means that r is written, not that it is committed.
//
// r may be one of the handler's records. Give it another Topic, or "" for the
// kgo.DefaultProduceTopic: with its own it would go round without end, and Run fails.
func (t *Tx) Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error)) {
	if ctx == nil {
		ctx = context.Background()
	}
	full, err := t.hold(ctx, heldRecord{r, promise})
	switch {
	case err != nil && promise != nil:
		promise(r, err)
	case errors.Is(err, ErrTxDone):
		t.reportLate("Produce")
	case full:
		select {
		case t.requests <- func(*txnsession.Session, error) {}:
		case <-t.done:
		case <-ctx.Done():
		}
	}
}

func (t *Tx) hold(ctx context.Context, h heldRecord) (full bool, err error) {
	r := h.record
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.running:
		return false, ErrTxDone
	case r == nil:
		return false, t.misused(errors.New("the record given to Produce is nil"))
	case slices.Contains(t.topics, r.Topic):
		if i, ok := t.indexOf(r); ok && t.read[i].Topic == r.Topic {
			return false, t.misused(errorOf(t.read[i], errors.New("the handler has produced the record to the topic that it was read from: set its Topic")))
		}
	}
	if r.Context != nil {
		ctx = r.Context
	}
	r.Context = t.withoutCancel(ctx)
	if t.held == nil {
		t.held = make([]heldRecord, 0, len(t.read))
	}
	t.held = append(t.held, h)
	t.heldBytes += recordOverhead + bytesOf(r)
	return t.heldBytes > maxHeldBytes, nil
}

// withoutCancel returns the values of ctx. A record whose context ends fails its transaction, and
// handlers cancel theirs when they return. The handler's own context costs no allocation.
func (t *Tx) withoutCancel(ctx context.Context) context.Context {
	if ctx == t.ctx {
		return t.values
	}
	return context.WithoutCancel(ctx)
}

// Reject sends r, one of the handler's records, to the [DeadLetters] topic in this
// transaction, as it was read. What the handler has produced for it is committed too. Without
// such a topic nothing of the call is committed, and Run ends with a [*RecordError] that has
// the cause.
func (t *Tx) Reject(r *kgo.Record, cause error) {
	if !t.reject(r, cause) {
		t.reportLate("Reject")
	}
}

func (t *Tx) reject(r *kgo.Record, cause error) (inTime bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.running {
		return false
	}
	if cause == nil {
		cause = errors.New("the handler has rejected the record")
	}
	switch i, ok := t.indexOf(r); {
	case !ok:
		_ = t.misused(fmt.Errorf("the record given to Reject is none of this call's: %w", cause))
	case t.rejected == nil:
		t.rejected = map[int]error{i: cause}
	case t.rejected[i] == nil:
		t.rejected[i] = cause
	}
	return true
}

// Enlist adds a participant to the transaction, as [txnsession.Session.Enlist] does. Several
// calls of the handler may share a transaction. Enlist begins it if need be, and it is not
// committed before the handler returns. An error of the participant's Flush counts against
// no record: the transaction is repeated until it succeeds.
func (t *Tx) Enlist(p txnsession.Participant, phase txnsession.Phase) (txn *txnsession.Txn, err error) {
	if t.done == nil {
		return nil, ErrTxDone
	}
	answered := make(chan struct{})
	select {
	case t.requests <- func(s *txnsession.Session, beginErr error) {
		defer close(answered)
		if err = beginErr; err == nil {
			txn, err = s.Enlist(p, phase)
		}
	}:
		<-answered
		return txn, err
	case <-t.done:
		return nil, ErrTxDone
	}
}

func (t *Tx) reportLate(method string) {
	if t.late != nil {
		t.late(fmt.Errorf("%s had no effect: %w", method, ErrTxDone))
	}
}

// misused notes the first mistake that no retry mends. t.mu is held.
func (t *Tx) misused(err error) error {
	t.misuse = cmp.Or(t.misuse, err)
	return err
}

// indexOf returns which of the handler's records r is. t.mu is held.
func (t *Tx) indexOf(r *kgo.Record) (int, bool) {
	if t.index == nil {
		t.index = make(map[*kgo.Record]int, len(t.copies))
		for i := range t.copies {
			t.index[&t.copies[i]] = i
		}
	}
	i, ok := t.index[r]
	return i, ok
}

// end has the Tx take nothing more.
func (t *Tx) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running {
		t.running = false
		close(t.done)
	}
}

func (t *Tx) takeHeld() []heldRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	held := t.held
	t.held, t.heldBytes = nil, 0
	return held
}

// dropHeld tells the promises of records that will not be written.
func (t *Tx) dropHeld() {
	for _, h := range t.takeHeld() {
		if h.promise != nil {
			h.promise(h.record, kgo.ErrAborting)
		}
	}
}
