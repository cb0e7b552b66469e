package loop

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// IDs are the transactional ids that a member uses in turn. With two, a transaction never waits for
// the markers of the one before. Another *IDs means new sessions, even for the same names.
type IDs struct{ Names []string }

// twoIDs returns the ids with a common beginning.
func twoIDs(base string) *IDs { return &IDs{[]string{base + "/0", base + "/1"}} }

// Transactions is the output that has results, dead letters and the fact that their records are done
// in one transaction.
type Transactions[R any] struct {
	m            *Member[R]
	idsNow       func() *IDs
	sessionOpts  []txnsession.Opt
	producerOpts []kgo.ProducerOpt

	ids       *IDs
	producers []*producer.Producer // one for each id, with its session; nil until it is needed
	turn      int
	current   atomic.Pointer[producer.Producer] // of the open transaction, or of the last

	deadLetterErr atomic.Pointer[DeadLetterError] // of the transaction's first that could not be written
}

// NewTransactions does no I/O. ids is asked before each transaction.
func NewTransactions[R any](m *Member[R], ids func() *IDs, sessionOpts []txnsession.Opt, producerOpts []kgo.ProducerOpt) *Transactions[R] {
	return &Transactions[R]{m: m, idsNow: ids, sessionOpts: sessionOpts, producerOpts: producerOpts}
}

// Session returns the session of the open transaction.
func (t *Transactions[R]) Session() *txnsession.Session { return t.current.Load().TransactionSession() }

func (t *Transactions[R]) state() txnsession.State {
	if t.current.Load() == nil {
		return txnsession.StateClosed
	}
	return t.Session().State()
}

// NextSession takes the next id, and initialises its session if that is new.
func (t *Transactions[R]) NextSession(ctx context.Context) error {
	ids := t.idsNow()
	if ids == nil {
		return errRevoked
	}
	if ids != t.ids {
		t.Close()
		t.ids, t.producers = ids, make([]*producer.Producer, len(ids.Names))
	}
	t.turn = (t.turn + 1) % len(ids.Names)
	if t.producers[t.turn] == nil {
		p, err := producer.NewTransactional(t.m.Client, ids.Names[t.turn], append(slices.Clip(t.producerOpts), producer.SessionOpts(t.sessionOpts...))...)
		if err != nil {
			return err
		}
		t.producers[t.turn] = p
	}
	t.current.Store(t.producers[t.turn])
	if t.state() == txnsession.StateUninitialized {
		return t.Session().Initialize(ctx)
	}
	return nil
}

// Begin begins a transaction, unless one is open.
func (t *Transactions[R]) Begin(ctx context.Context) error {
	state := t.state()
	switch {
	case state == txnsession.StateInTransaction:
		return nil
	case t.m.Pending.Size() > 0:
		// Output of an earlier batch has failed, and the transaction with it. A new one
		// would accept the pending records without their output.
		return t.writeErr()
	}
	defer t.dropFailedSession()
	if state == txnsession.StateAbortableError || state == txnsession.StateAborting { // Abort had no answer
		if err := t.Session().Abort(ctx); err != nil {
			return err
		}
	}
	t.deadLetterErr.Store(nil)
	if err := t.NextSession(ctx); err != nil {
		return err
	}
	return t.Session().Begin(ctx)
}

// dropFailedSession closes a session that cannot go on, so that NextSession makes a new one.
func (t *Transactions[R]) dropFailedSession() {
	if t.m.ReplaceSessions && t.state() == txnsession.StateFatalError {
		t.dropSession()
	}
}

func (t *Transactions[R]) dropSession() {
	t.close(t.current.Load())
	t.producers[t.turn] = nil
}

// Produce writes a record in the open transaction.
func (t *Transactions[R]) Produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	t.current.Load().Produce(ctx, rec, promise)
}

// Settle leaves everything to Commit, which fails if a dead letter cannot be written.
func (t *Transactions[R]) Settle(ctx context.Context, accept []R, reject []Rejection[R]) error {
	if letters := t.m.DeadLetters(reject); len(letters) > 0 {
		w, err := writer.For(t.Session(), nil)
		if err != nil {
			return err
		}
		src := w.Source(writer.SourceOptions{}) // the user's partitioner and topic are not meant for them
		for _, letter := range letters {
			src.Produce(ctx, letter, t.deadLetterAnswered, true)
		}
	}
	p := &t.m.Pending
	p.Accept, p.Reject = append(p.Accept, accept...), append(p.Reject, RecordsOf(reject)...)
	return nil
}

func (t *Transactions[R]) deadLetterAnswered(rec *kgo.Record, err error) {
	if err != nil && !writer.Dropped(err) && !errors.Is(err, txnsession.ErrState) { // else another record is to blame
		t.deadLetterErr.CompareAndSwap(nil, &DeadLetterError{&OutputError{rec.Topic, err}})
	}
}

// writeErr returns why a record of the transaction could not be written.
func (t *Transactions[R]) writeErr() error {
	err := t.Session().Err()
	switch letterErr := t.deadLetterErr.Load(); {
	case err == nil:
		return txnsession.ErrState // something else has ended the transaction
	case txnsession.IsFatal(err):
		return err
	case letterErr != nil:
		return letterErr
	}
	return &OutputError{Err: err}
}

// Flush returns nil when all records of the open transaction are written.
func (t *Transactions[R]) Flush(ctx context.Context) error {
	if err := t.current.Load().Flush(ctx); err != nil {
		return err
	}
	if t.state() != txnsession.StateInTransaction {
		return t.writeErr()
	}
	return nil
}

// Commit commits the transaction. As long as ctx lasts, it waits to know the outcome.
func (t *Transactions[R]) Commit(ctx context.Context) error {
	m, began := t.m, time.Now()
	if m.Pending.Size() == 0 {
		if !m.Pending.markers {
			t.Abort() // output is not committed without its records
			return nil
		}
		if err := t.Begin(ctx); err != nil {
			return err
		}
	}
	// If no broker accepts the output, the worker decides what becomes of the records. It could
	// not once their acknowledgements are staged.
	if err := t.Flush(ctx); err != nil {
		return err
	}
	if err := m.Source.Acknowledge(ctx, t.Session()); err != nil {
		return err
	}
	if err := t.commitUntilKnown(ctx); err != nil {
		if txnsession.IsOutcomeUnknown(err) || !txnsession.IsNotCommitted(err) && !txnsession.NeverSent(err) {
			m.Source.Settle(txnsession.Unknown)
		}
		return err
	}
	m.Source.Settle(txnsession.Committed)
	committed := m.Pending
	m.Pending = Pending[R]{}
	m.Worker.Committed(committed, time.Since(began))
	return nil
}

// unknownTries is after how many answers that do not decide a commit it is left to the source: the
// group's offsets, or its deliveries, show what is done.
const unknownTries = 3

func (t *Transactions[R]) commitUntilKnown(ctx context.Context) error {
	for failures := 1; ; failures++ {
		err := t.Session().Commit(ctx)
		if !txnsession.IsOutcomeUnknown(err) || txnsession.IsFatal(err) || ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed) {
			return err
		}
		if t.m.ReplaceSessions && failures == unknownTries {
			t.dropSession()
			return err
		}
		t.m.reportAndPause(ctx, &t.m.Work, Failure{Op: "commit", Err: err, Backoff: t.m.Backoff(failures)})
	}
}

// Abort aborts the transaction and returns the pending records. If the coordinator does not answer
// in time, Begin aborts again.
func (t *Transactions[R]) Abort() []R {
	switch t.state() {
	case txnsession.StateInTransaction, txnsession.StateAbortableError, txnsession.StateAborting:
		ctx, cancel := t.m.cleanUp()
		defer cancel()
		if err := t.Session().Abort(ctx); err != nil {
			t.m.Worker.Failed(Failure{Op: "abort", Err: err})
		}
	}
	t.dropFailedSession()
	mixed := len(t.m.Pending.Reject) > 0
	recs := t.m.Pending.Take()
	if mixed { // the rejected ones come last
		t.m.Source.Sort(recs)
	}
	return recs
}

// UndoBatch aborts, since the transaction may have a part of the batch's output.
func (t *Transactions[R]) UndoBatch() []R { return t.Abort() }

// Close closes the sessions, each of which tries once to abort an open transaction. If that abort
// gets lost, whoever takes over aborts.
func (t *Transactions[R]) Close() {
	var closing sync.WaitGroup
	for _, p := range t.producers {
		if p != nil {
			closing.Go(func() { t.close(p) })
		}
	}
	closing.Wait()
}

func (t *Transactions[R]) close(p *producer.Producer) {
	ctx, cancel := t.m.cleanUp()
	defer cancel()
	_ = p.Close(ctx) // its records have failed with the transaction
}
