package member

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/scheduler"
)

// Overlapper is a [Committer] that can write one transaction while it commits another.
type Overlapper interface {
	// Next follows a successful Flush. It does no I/O, and returns nil if overlapping would not pay.
	Next() NextTransaction
}

// NextTransaction is the transaction after a Committer's open one. Begin, Produce and Flush may run
// concurrently with the Committer's Commit and Abort.
type NextTransaction interface {
	Begin(ctx context.Context) error
	Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error))
	// Flush waits for the output. The Committer's Flush reports its errors after Adopt.
	Flush(ctx context.Context)
	// Adopt makes it the Committer's open transaction, if it has begun. The previous one has ended.
	Adopt()
}

// ahead is a WriteAhead.
type ahead struct {
	txn    NextTransaction
	cancel context.CancelFunc
	done   chan struct{}
}

// offerNext lets the scheduler write ahead, now that the open transaction's output is written.
func (m *Member[R]) offerNext() {
	o, ok := m.cfg.Committer.(Overlapper)
	if !ok || m.partitions == nil {
		return
	}
	if m.next = o.Next(); m.next != nil {
		m.post(scheduler.Flushed{})
	}
}

func (m *Member[R]) startWriteAhead(w scheduler.WriteAhead[R]) {
	ctx, cancel := context.WithCancel(m.cfg.Contexts.Commit)
	a := &ahead{txn: m.next, cancel: cancel, done: make(chan struct{})}
	m.ahead = a
	calls := m.callsOf(w.Calls)
	m.work.Go(func() {
		defer close(a.done)
		if a.txn.Begin(ctx) != nil {
			return // the calls keep their output, and the commit tries again
		}
		for _, c := range calls {
			for _, o := range c.takeOutput() {
				m.produce(ctx, a.txn.Produce, o)
			}
		}
		a.txn.Flush(ctx)
	})
}

// exclusive keeps a promise from running concurrently with those of discarded output.
func (m *Member[R]) exclusive(promise func(*kgo.Record, error)) func(*kgo.Record, error) {
	if promise == nil {
		return nil
	}
	return func(r *kgo.Record, err error) {
		m.promises.Lock()
		defer m.promises.Unlock()
		promise(r, err)
	}
}

// takeAhead returns the WriteAhead that the next operation must end, or nil.
func (m *Member[R]) takeAhead() *ahead {
	a := m.ahead
	m.ahead = nil
	return a
}

// adopt waits for the output, and hands the transaction to the committer.
func (a *ahead) adopt() {
	if a != nil {
		<-a.done
		a.cancel()
		a.txn.Adopt()
	}
}

// abandon is like adopt, for a transaction that will be aborted.
func (a *ahead) abandon() {
	if a != nil {
		a.cancel()
		a.adopt()
	}
}
