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
	// IDs returns the member's transactional IDs. It is called before each transaction, and another result than
	// before replaces all sessions.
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
	opts []kgo.ProducerOpt // the options of each producer

	ids *sources.IDs // the last result of cfg.IDs
	// producers has the producer of each ID in ids. Each is nil until it is needed.
	producers []*producer.Producer
	// dropped is true for each ID whose session Abort has closed. Such an ID may have an open transaction that only
	// Initialize can end.
	dropped []bool
	// turn is the index of the ID that was taken last.
	turn int
	// current is the producer of the open transaction, or of the last one. It is nil before the first ID is taken.
	current atomic.Pointer[producer.Producer]
	// isOpen is true from a successful Begin until End or Abort, even if the transaction has failed.
	isOpen bool

	// slowCommits is how many commits in a row have been slow, up to slowRun. It decides whether to write ahead.
	slowCommits int
	// earlyOffsets is set from StartOffsets until the open transaction has waited for those offsets.
	earlyOffsets *earlyOffsets

	// deadLetterErr is the first error of a dead letter in the open transaction.
	deadLetterErr atomic.Pointer[member.DeadLetterError]
}

// maxDeadLetterBatch is beyond any broker's limit in practice. A dead letter is larger than its
// record, which may have failed for its size.
const maxDeadLetterBatch = 64 << 20

// New returns Transactions that have no session yet. It does no I/O.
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
	opts = append(opts, cfg.ProducerOpts...)
	opts = append(opts, producer.SessionOpts(cfg.SessionOpts...))
	return &Transactions{cfg: cfg, opts: opts}
}

// Session returns the session of the open transaction.
func (t *Transactions) Session() *txnsession.Session { return t.current.Load().TransactionSession() }

// state returns the state of the current session, or StateClosed if there is none yet.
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
		if err == nil {
			return nil
		}
		hasNoSession := t.current.Load() == nil // the IDs or the options are at fault, and not a request
		if member.IsCanceled(ctx, err) || member.IsPermanent(err) || hasNoSession {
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
		t.ids = ids
		t.producers = make([]*producer.Producer, len(ids.Names))
		t.dropped = make([]bool, len(ids.Names))
	}
	if !slices.Contains(t.dropped, true) {
		return t.takeID(ctx, (t.turn+1)%len(ids.Names))
	}
	// Take every dropped ID. One that was left out could block readers until its transaction times out.
	for turn := range t.dropped {
		if t.dropped[turn] {
			if err := t.takeID(ctx, turn); err != nil {
				return err
			}
			t.dropped[turn] = false
		}
	}
	return nil
}

// takeID makes the ID with an index the current one. It creates and initializes the ID's session if necessary.
func (t *Transactions) takeID(ctx context.Context, turn int) (err error) {
	t.turn = turn
	if t.producers[t.turn] == nil {
		t.producers[t.turn], err = producer.NewTransactional(t.cfg.Client, t.ids.Names[t.turn], t.opts...)
		if err != nil {
			return err
		}
		w, _ := writer.For(t.producers[t.turn].TransactionSession(), nil) // only options can conflict
		w.RequireAllRecords()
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
	err := t.Abort(ctx) // the previous abort may have had no response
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

// mayReplace reports whether a failed session may be replaced by a new one. A loop may always do that: see
// [Config.ForLoop]. A sink's new session could fence a successor, unless the coordinator has forgotten the ID, as it
// does after a week without input.
func (t *Transactions) mayReplace() bool {
	if t.cfg.ForLoop {
		return true
	}
	if t.state() != txnsession.StateFatalError {
		return false
	}
	err := t.Session().Err()
	hasIDExpired := errors.Is(err, kerr.InvalidProducerIDMapping)
	return hasIDExpired && txnsession.IsNotCommitted(err) && !txnsession.IsFenced(err)
}

// classify marks err as permanent if it leaves the session unusable, and the session may not be replaced.
func (t *Transactions) classify(err error) error {
	if err == nil || t.mayReplace() {
		return err
	}
	isUnusable := txnsession.IsFatal(err) || txnsession.IsFenced(err) || t.state() == txnsession.StateCommitting
	if isUnusable {
		return member.Permanent(err)
	}
	return err
}

// Gather lets the records that are produced until release share one AddPartitionsToTxn request.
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

// deadLetterDone is the promise of a dead letter. It keeps the first error that is a dead letter's own.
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
	letterErr := t.deadLetterErr.Load()
	switch {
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
		err = t.writeErr()
		if t.hasFailedInOffsets() {
			err = cmp.Or(t.awaitOffsets(), err)
		}
	}
	return t.classify(err)
}

// unknownTries is how many times a loop tries to learn a commit's outcome. After that it leaves the question to the
// group, whose offsets or deliveries show what is done.
const unknownTries = 3

// End commits, and waits to know the outcome until ctx is done.
func (t *Transactions) End(ctx context.Context) (scheduler.Outcome, error) {
	t.isOpen = false
	for failures := 1; ; failures++ {
		began := time.Now()
		err := t.Session().Commit(ctx)
		if err == nil {
			t.countSlowCommits(time.Since(began))
			return scheduler.Succeeded, nil
		}
		isUnresolved := txnsession.IsOutcomeUnknown(err)
		cannotHaveCommitted := txnsession.IsNotCommitted(err) || txnsession.NeverSent(err)
		if !isUnresolved && cannotHaveCommitted {
			return scheduler.Aborted, t.classify(err)
		}
		cannotRetry := txnsession.IsFatal(err) || ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed)
		isLeftToGroup := t.cfg.ForLoop && failures == unknownTries
		if !isUnresolved || cannotRetry || isLeftToGroup {
			return scheduler.Unknown, t.classify(err)
		}
		delay := wait.UpTo(t.cfg.MaxBackoff).After(failures)
		t.cfg.Report(scheduler.Failure{Op: "commit", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

// Abort aborts the open transaction, if there is one. If the session is not ready afterward and may be replaced, Abort
// drops it. Initializing its successor then ends the transaction, whatever has kept this session from doing so.
func (t *Transactions) Abort(ctx context.Context) (err error) {
	t.isOpen = false
	switch t.state() {
	case txnsession.StateInTransaction, txnsession.StateAbortableError, txnsession.StateAborting:
		err = t.Session().Abort(ctx)
	}
	t.stopOffsets()
	state := t.state()
	hasNothingOpen := state == txnsession.StateReady || state == txnsession.StateUninitialized || state == txnsession.StateClosed
	if t.mayReplace() && !hasNothingOpen {
		_ = t.current.Load().Close(ctx) // its records have failed with the transaction
		t.producers[t.turn] = nil
		t.dropped[t.turn] = true
	}
	return err
}

// Close closes all producers, each of which tries once to abort its open transaction.
func (t *Transactions) Close(ctx context.Context) {
	var closing sync.WaitGroup
	for _, p := range t.producers {
		if p != nil {
			closing.Go(func() { _ = p.Close(ctx) }) // if its abort is lost, whoever takes over aborts
		}
	}
	closing.Wait()
}
