package member

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Overlapper is a [Destination] that can run the steps of its transactions concurrently.
type Overlapper[R comparable] interface {
	// Gather announces that records will be produced without a pause until release is called, so that
	// their partitions are added to the transaction together. It is called after Begin.
	Gather() (release func())
	// StartOffsets may start to send the offsets of a commit. It is called before Flush. Flush or FinishOffsets
	// reports the offsets' error, and Abort stops sending them.
	StartOffsets(ctx context.Context, progress scheduler.Commit[R])
	// FinishOffsets and End are the two halves of Commit. FinishOffsets returns when the offsets are in the transaction.
	FinishOffsets(ctx context.Context, progress scheduler.Commit[R]) error
	End(ctx context.Context) (scheduler.Outcome, error)
	// Next returns the transaction after the open one, or nil if overlapping the two would not pay. It is
	// called after a successful Flush, and does no I/O.
	Next() NextTransaction
}

// NextTransaction is the transaction after a Destination's open one. Its methods, except for Adopt, may run
// concurrently with those of the Destination.
type NextTransaction interface {
	ChangelogWriter

	Begin(ctx context.Context) error
	Gather() (release func())
	Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error))
	// Flush waits for the output. The Destination's Flush reports its errors after Adopt.
	Flush(ctx context.Context)
	// Adopt makes it the Destination's open transaction, if it has begun. The previous one has ended.
	Adopt()
}

// ahead is a transaction that is written ahead: it gets the output of finished calls while the previous
// transaction is still being committed.
type ahead struct {
	txn      NextTransaction
	table    *changelog.Txn     // the table's part of txn; nil without a table
	cancel   context.CancelFunc // stops the writing
	produced chan struct{}      // is closed when txn has been given all the output, or could not begin
	done     chan struct{}      // is closed when the goroutine that writes txn has ended
}

// commitOverlapped is Destination.Commit for a consumer group. It tells the scheduler of each step, so that the next
// transaction can be prepared in time.
func (m *Member[R]) commitOverlapped(ctx context.Context, c scheduler.Commit[R]) (scheduler.Outcome, error) {
	m.offerNext()
	if err := m.overlapper.FinishOffsets(ctx, c); err != nil {
		return scheduler.Aborted, err
	}
	m.post(scheduler.OffsetsAdded{})
	return m.overlapper.End(ctx)
}

// offerNext lets the scheduler write ahead, now that the open transaction's output is written.
func (m *Member[R]) offerNext() {
	m.nextTxn = m.overlapper.Next()
	if m.nextTxn != nil {
		m.post(scheduler.Flushed{})
	}
}

// startWriteAhead begins the next transaction in a new goroutine, and writes the output of calls to it.
func (m *Member[R]) startWriteAhead(w scheduler.WriteAhead[R]) {
	ctx, cancel := context.WithCancel(m.cfg.Contexts.Commit)
	a := &ahead{txn: m.nextTxn, cancel: cancel, produced: make(chan struct{}), done: make(chan struct{})}
	m.ahead = a
	calls := m.callsOf(w.Calls)
	if m.cfg.Table != nil {
		a.table = m.cfg.Table.Begin(writesOf(calls), w.Offsets, m.tableTxn)
	}
	m.work.Go(func() {
		defer close(a.done)
		if err := a.txn.Begin(ctx); err != nil {
			close(a.produced)
			return // the calls keep their output, and the commit tries again
		}
		release := a.txn.Gather()
		m.produce(ctx, a.txn.Produce, calls)
		if a.table != nil {
			a.txn.WriteChangelog(ctx, a.table)
		}
		release()
		close(a.produced)
		a.txn.Flush(ctx)
	})
}

// exclusive returns a promise that holds promiseMu while it runs, so that it does not run concurrently with the
// promises of discarded output.
func (m *Member[R]) exclusive(promise func(*kgo.Record, error)) func(*kgo.Record, error) {
	if promise == nil {
		return nil
	}
	return func(r *kgo.Record, err error) {
		m.promiseMu.Lock()
		defer m.promiseMu.Unlock()
		promise(r, err)
	}
}

// takeAhead returns the WriteAhead that the next operation must end, or nil.
func (m *Member[R]) takeAhead() *ahead {
	a := m.ahead
	m.ahead = nil
	return a
}

// adopt makes the transaction the destination's open one. It does not wait for output in flight, so the offsets can
// be sent meanwhile. a may be nil.
func (a *ahead) adopt() {
	if a != nil {
		<-a.produced
		a.txn.Adopt()
	}
}

// stop drops the output that has not been sent, and waits for the goroutine that writes it. a may be nil.
func (a *ahead) stop() {
	if a != nil {
		a.cancel()
		<-a.done
	}
}
