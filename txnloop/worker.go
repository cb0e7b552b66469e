package txnloop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// worker calls the handler for one member of the group, whose records are of type R.
type worker[R comparable] struct {
	l       *Loop
	m       *loop.Member[R]
	txns    *loop.Transactions[R]
	retries retries[R]

	record   func(R) *kgo.Record
	pollMore func() ([]R, error) // returns records that wait, for the open transaction
	giveUp   func([]R)           // may be nil
	peek     func(R) R           // returns a record that waits behind one in a share group, or nil

	commits     int
	enlisted    bool         // some call has joined its transaction early
	lastTaken   moment       // when the last call began that has accepted records
	handlerTime atomic.Int64 // nanoseconds since the last commit
}

func newWorker[R comparable](ctx context.Context, l *Loop, number int, record func(R) *kgo.Record) *worker[R] {
	m := loop.NewMember[R](ctx, l.memberConfig(number))
	w := &worker[R]{l: l, m: m, record: record, retries: retries[R]{m: m, record: record, retryFor: l.cfg.retryFor, limit: l.cfg.maxRecords}}
	m.Worker = w
	return w
}

func (w *worker[R]) run(source loop.Source[R], ids func() *loop.IDs) error {
	opts := []txnsession.Opt{w.l.cfg.transactionTimeout(), link.LoopSession().(txnsession.Opt)}
	w.txns = loop.NewTransactions(w.m, ids, opts, w.l.cfg.allProducerOpts())
	defer w.txns.Close()
	w.m.Source, w.m.Output = source, w.txns
	return w.m.Run()
}

// Next returns the records for the next call. While some fail, each call has its own transaction, so
// that it is known whose output is refused.
func (w *worker[R]) Next() (b loop.Batch[R], err error) {
	m := w.m
	if m.Pending.Any() {
		if len(m.Kept) == 0 && m.Pending.Retries == 0 {
			b.Records, err = w.pollMore()
		}
		if len(b.Records) == 0 {
			m.Pending.CommitAt, m.Pending.WorkerCommits = time.Now(), false
		}
		return b, err
	}
	p := w.retries.plan()
	switch {
	case p.probe:
		return b, w.probe(p.batch.Records[0])
	case len(p.batch.Records) > 0:
		return p.batch, nil
	case p.alone != *new(R):
		if r := w.peek(p.alone); r != *new(R) {
			err = w.probe(r)
		}
		return b, err
	}
	ctx, cancel := m.Until(p.until)
	defer cancel()
	if !p.poll {
		<-ctx.Done()
		return b, nil
	}
	if b.Records, err = m.Poll(ctx, w.l.cfg.maxRecords); len(m.Kept) > 0 && len(b.Records) > 0 {
		b.Err = errNotBegun
		m.Kept = append(m.Kept, b) // they may have to wait for kept ones
		return loop.Batch[R]{}, err
	}
	return b, err
}

// Process calls the handler, and adds what it has done to the transaction.
func (w *worker[R]) Process(b loop.Batch[R]) error {
	m, began := w.m, w.retries.now()
	c := w.call(b.Records)
	accept, reject := c.verdicts()
	switch {
	case c.void:
		c.undo()
		return c.endErr
	case c.endErr != nil:
		m.Keep(b.Records, c.err)
		c.undo()
		return c.endErr
	case c.tx.misuse != nil:
		return w.endWith(c, c.tx.misuse)
	case c.err != nil && c.beginErr == nil:
		return w.failed("handle", b, c.err, c.undo)
	case len(reject) > 0 && m.DeadLetterTopic == "":
		return w.endWith(c, errNoDeadLetters(errorOf(w.record(reject[0].Record), reject[0].Err)))
	}
	enlisted := c.joined
	err := c.write()
	if err == nil {
		err = m.Output.Settle(m.CommitCtx, accept, reject)
	}
	if err != nil {
		return m.BeginFailed(b.Records, err)
	}
	m.Keep(b.Records[len(b.Records)-c.tx.left:], errNotBegun)
	w.logRejected(reject)
	if len(accept) > 0 {
		w.lastTaken = began
	}
	m.Pending.Retries = max(m.Pending.Retries, b.Retries)
	m.Pending.CommitBy(c.began, c.began.Add(w.l.cfg.commitEvery))
	// A consumer group has fetched ahead, so that the next call can work while this one is
	// committed. Not so after Enlist: a participant expects one transaction at a time.
	w.enlisted = w.enlisted || enlisted
	m.Pending.WorkerCommits = w.retries.ordered && !w.enlisted
	return nil
}

var errNotBegun = errors.New("the handler has not come to it")

func errNoDeadLetters(err error) error {
	return fmt.Errorf("a record cannot be processed, and there is no DeadLetters topic: %w", err)
}

// endWith ends the member because of a call, after it has committed the calls before.
func (w *worker[R]) endWith(c *call[R], err error) error {
	w.m.Keep(c.records, err)
	c.undo()
	return errors.Join(w.m.Commit(), w.m.End("handle", len(c.records), err))
}

// failed keeps the records of a batch that has failed, calls undo for its output, and gives a record
// up if its time is over.
func (w *worker[R]) failed(op string, b loop.Batch[R], err error, undo func()) error {
	m := w.m
	if m.WorkCtx.Err() != nil { // the records are not to blame
		m.Keep(b.Records, err)
		undo()
		w.Failed(loop.Failure{Op: op, Records: len(b.Records), Err: err})
		return nil //nolint:nilerr // the stop is no error
	}
	if len(b.Records) == 1 && w.retries.isGuilty(b.Records[0]) {
		undo()
		return w.deadLetter(op, b.Records[0], err)
	}
	wait := w.retries.failed(b, err)
	undo()
	w.Failed(loop.Failure{Op: op, Records: len(b.Records), Backoff: wait, Err: err})
	return nil
}

// deadLetter gives up a record. Nothing is pending.
func (w *worker[R]) deadLetter(op string, r R, cause error) error {
	m := w.m
	named := fmt.Errorf("it has failed for %v while others succeeded: %w", w.l.cfg.retryFor, errorOf(w.record(r), cause))
	if m.DeadLetterTopic == "" {
		m.Keep([]R{r}, cause)
		return m.End(op, 1, errNoDeadLetters(named))
	}
	if err := m.CommitRejected(m.CommitCtx, []loop.Rejection[R]{{Record: r, Err: cause, Stack: stackOf(cause)}}); err != nil {
		m.Keep([]R{r}, cause)
		return m.OutputFailed(1, &loop.DeadLetterError{Err: errorOf(w.record(r), err)})
	}
	w.Failed(loop.Failure{Op: "give up", Records: 1, Fatal: true, Err: named})
	return nil
}

// probe finds out whether a kept record succeeds, and aborts its output.
func (w *worker[R]) probe(r R) error {
	m, began := w.m, w.retries.now()
	c := w.call([]R{r})
	// A handler may reject a record without asking the service that is down.
	refused := cmp.Or(c.tx.misuse, c.tx.rejected[0])
	if c.err != nil {
		refused = c.err
	}
	err := c.beginErr
	if refused == nil {
		if err = c.write(); err == nil {
			err = w.txns.Flush(m.CommitCtx)
		}
	}
	c.undo()
	switch {
	case c.endErr != nil:
		return c.endErr
	case errors.Is(err, writer.ErrNoTopic):
		return m.End("produce", 1, err)
	case isOfRecords(err):
		refused = err
	case err != nil:
		return m.RetryOrEnd(loop.Failure{Op: "produce", Records: 1, Err: err})
	case refused == nil:
		w.retries.probeSucceeded(r, began)
		return nil
	}
	w.Failed(loop.Failure{Op: "handle", Records: 1, Backoff: w.retries.probeFailed(r, c.tx.misuse != nil || len(c.tx.rejected) > 0), Err: refused})
	return nil //nolint:nilerr // the failure is reported, and the member goes on
}

// isOfRecords reports whether output was refused for what it is, and not for a failure of the cluster
// or the transaction. That counts as an error of the handler.
func isOfRecords(err error) bool {
	return loop.IsUnwritable(err) || loop.IsMissingTopic(err) || errors.Is(err, kerr.InvalidTopicException)
}

// OutputRefused looks for the record whose output no broker accepts.
func (w *worker[R]) OutputRefused(cause error) (bool, error) {
	m := w.m
	switch {
	case errors.Is(cause, writer.ErrNoTopic):
		return true, m.End("produce", m.Pending.Size(), cause)
	case !isOfRecords(cause):
		return false, nil
	}
	b := loop.Batch[R]{Retries: m.Pending.Retries}
	b.Records = m.Output.Abort()
	return true, w.failed("produce", b, cause, func() {})
}

// BeforeCommit has nothing against a commit.
func (*worker[R]) BeforeCommit() (bool, error) { return true, nil }

// Committed notes that records succeed.
func (w *worker[R]) Committed(p loop.Pending[R], took time.Duration) {
	w.commits++
	if len(p.Accept) > 0 {
		w.retries.succeeded(w.lastTaken)
	}
	w.reportCommit(Commit{Records: p.Size(), DeadLetters: len(p.Reject), CommitTime: took})
}

// WrapError returns the error of Run.
func (w *worker[R]) WrapError(op string, err error) error { return w.l.fail(op, err) }
