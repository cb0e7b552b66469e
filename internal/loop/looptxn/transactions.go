package looptxn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Config configures [Transactions].
type Config struct {
	Client *netclient.Client
	// IDs is called before each transaction.
	IDs          func() (*sources.IDs, error)
	SessionOpts  []txnsession.Opt
	ProducerOpts []kgo.ProducerOpt
	// LargeTopic, if set, is a topic for whose batches only the broker's size limit counts.
	LargeTopic string
	// ForLoop is set by txnloop, where the group, not the transactional ID, decides who does the work. A
	// session that is fenced or has failed is then replaced. Otherwise its error is permanent, unless
	// its ID has expired.
	ForLoop    bool
	MaxBackoff time.Duration
	// Report is called for failures that are retried.
	Report func(scheduler.Failure)
}

// Transactions writes the output of a loop or sink, with one producer for each of its transactional
// IDs. Its methods are those of a member.Destination that do not depend on the type of the input.
type Transactions struct {
	cfg  Config
	opts []kgo.ProducerOpt

	ids       *sources.IDs
	producers []*producer.Producer // each is nil until it is needed
	dropped   []bool               // the ID may have an open transaction that only Initialize can end
	turn      int
	current   atomic.Pointer[producer.Producer] // of the open transaction, or of the last
	isOpen    bool                              // from Begin to End or Abort, even if it has failed

	slowCommits int           // see noteCommit
	offsets     *earlyOffsets // nil unless the open transaction has yet to wait for them

	deadLetterErr atomic.Pointer[member.DeadLetterError] // the transaction's first
}

// maxDeadLetterBatch is beyond any broker's limit in practice. A dead letter is larger than its
// record, which may have failed for its size.
const maxDeadLetterBatch = 64 << 20

// New does no I/O.
func New(cfg Config) *Transactions {
	var opts []kgo.ProducerOpt
	if cfg.LargeTopic != "" {
		standard := writer.DefaultOptions().BatchMaxBytes
		opts = append(opts, kgo.ProducerBatchMaxBytesFn(func(topic string) int32 {
			if topic == cfg.LargeTopic {
				return maxDeadLetterBatch
			}
			return standard(topic)
		}))
	}
	return &Transactions{cfg: cfg, opts: slices.Concat(opts, cfg.ProducerOpts, []kgo.ProducerOpt{producer.SessionOpts(cfg.SessionOpts...)})}
}

// Session returns the session of the open transaction.
func (t *Transactions) Session() *txnsession.Session { return t.current.Load().TransactionSession() }

func (t *Transactions) state() txnsession.State {
	if t.current.Load() == nil {
		return txnsession.StateClosed
	}
	return t.Session().State()
}

// Initialize takes an ID before the first transaction, which proves that the ID can be used and
// aborts what its previous owner has left open. It retries until ctx is done, unless that cannot help.
func (t *Transactions) Initialize(ctx context.Context) error {
	for failures := 1; ; failures++ {
		err := t.classify(t.takeNextID(ctx))
		if err == nil || member.IsCanceled(ctx, err) || member.IsPermanent(err) || t.current.Load() == nil {
			return err
		}
		delay := wait.UpTo(t.cfg.MaxBackoff).After(failures)
		t.cfg.Report(scheduler.Failure{Op: "start", Err: err, Backoff: delay})
		_ = t.Abort(ctx) // there is no transaction: it only replaces a failed session
		if !wait.Sleep(ctx, delay) {
			return context.Cause(ctx)
		}
	}
}

// takeNextID switches to the next ID, or back to one whose session was dropped, and initializes its session if that is new.
func (t *Transactions) takeNextID(ctx context.Context) error {
	ids, err := t.cfg.IDs()
	if err != nil {
		return err
	}
	if ids != t.ids {
		t.Close(ctx)
		t.ids, t.producers, t.dropped = ids, make([]*producer.Producer, len(ids.Names)), make([]bool, len(ids.Names))
	}
	if !slices.Contains(t.dropped, true) {
		return t.takeID(ctx, (t.turn+1)%len(ids.Names))
	}
	for turn := range t.dropped { // all of them, or one's transaction could block readers until it times out
		if t.dropped[turn] {
			if err := t.takeID(ctx, turn); err != nil {
				return err
			}
			t.dropped[turn] = false
		}
	}
	return nil
}

func (t *Transactions) takeID(ctx context.Context, turn int) (err error) {
	t.turn = turn
	if t.producers[t.turn] == nil {
		if t.producers[t.turn], err = producer.NewTransactional(t.cfg.Client, t.ids.Names[t.turn], t.opts...); err != nil {
			return err
		}
		session := door.Of(t.producers[t.turn].TransactionSession())
		session.SetManaged()
		if t.cfg.ForLoop {
			session.UseForLoop()
		}
	}
	t.current.Store(t.producers[t.turn])
	if t.state() == txnsession.StateUninitialized {
		return t.Session().Initialize(ctx)
	}
	return nil
}

// Begin begins a transaction with the next ID, unless one is open.
func (t *Transactions) Begin(ctx context.Context) error {
	switch {
	case t.isOpen && t.state() == txnsession.StateInTransaction:
		return nil
	case t.isOpen:
		// A new transaction would commit the records without the output that this one had.
		return t.classify(t.writeErr())
	}
	err := t.Abort(ctx) // the last one may have got no response
	if err == nil {
		err = t.takeNextID(ctx)
	}
	if err == nil {
		t.deadLetterErr.Store(nil)
		err = t.Session().Begin(ctx)
	}
	t.isOpen = err == nil
	return t.classify(err)
}

// mayReplace reports whether a new session would fence no successor. That is so in any case if the
// coordinator has forgotten the ID, as it does after a week without input.
func (t *Transactions) mayReplace() bool {
	if t.cfg.ForLoop || t.state() != txnsession.StateFatalError {
		return t.cfg.ForLoop
	}
	err := t.Session().Err()
	return errors.Is(err, kerr.InvalidProducerIDMapping) && txnsession.IsNotCommitted(err) && !txnsession.IsFenced(err)
}

// classify marks the errors after which a session that cannot be replaced is of no use.
func (t *Transactions) classify(err error) error {
	if err != nil && !t.mayReplace() && (txnsession.IsFatal(err) || txnsession.IsFenced(err) || t.state() == txnsession.StateCommitting) {
		return member.Permanent(err)
	}
	return err
}

// Gather lets the records that are produced until release share one registration.
func (t *Transactions) Gather() (release func()) { return gather(t.Session()) }

func gather(s *txnsession.Session) (release func()) {
	w, _ := writer.For(s, nil) // only options can conflict
	return w.Gather()
}

// Produce writes a record in the open transaction.
func (t *Transactions) Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error)) {
	t.current.Load().Produce(ctx, r, promise)
}

// ProduceDeadLetters writes dead letters in the open transaction. Flush reports their errors.
func (t *Transactions) ProduceDeadLetters(ctx context.Context, letters []*kgo.Record) error {
	w, err := writer.For(t.Session(), nil)
	if err != nil {
		return err
	}
	src := w.Source(writer.SourceOptions{}) // the user's partitioner and topic are not meant for them
	for _, letter := range letters {
		src.Produce(ctx, letter, t.deadLetterDone, true)
	}
	return nil
}

func (t *Transactions) deadLetterDone(r *kgo.Record, err error) {
	if err != nil && isOwnFault(err) {
		t.deadLetterErr.CompareAndSwap(nil, &member.DeadLetterError{Err: &member.OutputError{Topic: r.Topic, Err: err}})
	}
}

// isOwnFault is false for the error of a record that has only shared the fate of its transaction.
func isOwnFault(err error) bool { return !writer.Dropped(err) && !errors.Is(err, txnsession.ErrState) }

// writeErr returns why a record of the transaction could not be written.
func (t *Transactions) writeErr() error {
	err := t.Session().Err()
	switch letterErr := t.deadLetterErr.Load(); {
	case err == nil:
		return txnsession.ErrState // something else has ended the transaction
	case txnsession.IsFatal(err):
		return err
	case letterErr != nil:
		return letterErr
	case errors.Is(err, writer.ErrNoTopic):
		err = member.Permanent(err)
	}
	return &member.OutputError{Err: err}
}

// Flush waits until all records are written, and fails if one was not.
func (t *Transactions) Flush(ctx context.Context) error {
	err := t.current.Load().Flush(ctx)
	if err == nil && t.state() != txnsession.StateInTransaction {
		if err = t.writeErr(); t.hasFailedInOffsets() {
			err = cmp.Or(t.awaitOffsets(), err)
		}
	}
	return t.classify(err)
}

// unknownTries is after how many inconclusive responses a commit is left to the group, whose offsets
// or deliveries show what is done.
const unknownTries = 3

// End commits, and waits to know the outcome until ctx is done.
func (t *Transactions) End(ctx context.Context) (scheduler.Outcome, error) {
	t.isOpen = false
	for failures := 1; ; failures++ {
		began := time.Now()
		err := t.Session().Commit(ctx)
		switch {
		case err == nil:
			t.noteCommit(time.Since(began))
			return scheduler.Succeeded, nil
		case !txnsession.IsOutcomeUnknown(err) && (txnsession.IsNotCommitted(err) || txnsession.NeverSent(err)):
			return scheduler.Aborted, t.classify(err)
		case !txnsession.IsOutcomeUnknown(err), txnsession.IsFatal(err), ctx.Err() != nil, errors.Is(err, kgo.ErrClientClosed),
			t.cfg.ForLoop && failures == unknownTries:
			return scheduler.Unknown, t.classify(err)
		}
		delay := wait.UpTo(t.cfg.MaxBackoff).After(failures)
		t.cfg.Report(scheduler.Failure{Op: "commit", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

// Abort replaces a session that is not ready afterward. Initializing its successor then ends the
// transaction, whatever has kept this session from doing so.
func (t *Transactions) Abort(ctx context.Context) (err error) {
	t.isOpen = false
	switch t.state() {
	case txnsession.StateInTransaction, txnsession.StateAbortableError, txnsession.StateAborting:
		err = t.Session().Abort(ctx)
	}
	t.stopOffsets()
	switch state := t.state(); {
	case !t.mayReplace(), state == txnsession.StateReady, state == txnsession.StateUninitialized, state == txnsession.StateClosed:
	default:
		_ = t.current.Load().Close(ctx) // its records have failed with the transaction
		t.producers[t.turn], t.dropped[t.turn] = nil, true
	}
	return err
}

// Close tries once to abort an open transaction.
func (t *Transactions) Close(ctx context.Context) {
	var closing sync.WaitGroup
	for _, p := range t.producers {
		if p != nil {
			closing.Go(func() { _ = p.Close(ctx) }) // if its abort is lost, whoever takes over aborts
		}
	}
	closing.Wait()
}
