package txnsession

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/coordinator"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/ledger"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
)

// Short names for the types that most files use.
type (
	identity  = coordinator.Identity
	partition = coordinator.Partition
	txnState  = coordinator.Description
)

// Session is a transactional ID and its open transaction. Create one with New,
// Resume or ResumePrepared. It is safe for concurrent use.
type Session struct {
	backDoor

	nc           *netclient.Client
	tc           *transport.Client
	lane         *transport.Lane
	closeLane    func() // nil: the lane is shared
	hasStateHook bool
	ofCommitter  bool // private to a Committer, so Close never runs concurrently with another call
	surveyed     bool // its start time identifies the transaction: see Committer.survey
	id           string
	cfg          config
	kind         statemachine.Kind

	// op is the slot: it holds one value for the duration of a state-changing call
	// (Begin, Commit, Close and so on), including while that call waits for a broker.
	op         chan struct{}
	callCancel atomic.Value // the context.CancelCauseFunc of that call; see bound

	closing       context.Context // canceled when Close begins, with ErrClosed
	cancelClosing context.CancelCauseFunc
	closed        chan struct{} // closed when Close has done its work

	work sync.WaitGroup // every goroutine of the session

	ledger            ledger.Handle // for the markers that Kafka may lose
	attached          attachments
	hasAppParticipant atomic.Bool // Enlist was called, in any transaction

	// mu guards the fields below. It is never held during a request or a call into the
	// application.
	mu    sync.Mutex
	state State
	err   error // why state is an error state, or a commit or abort unresolved

	running statemachine.Call // the call that has put its value into op, while busy
	busy    bool

	ident       identity
	seqs        map[partition]int32 // the next sequence numbers of ident
	txnVersion  int16               // transaction.version at the last Initialize or Begin
	lostInit    identity            // the identity sent in an InitProducerId that got no response
	lostTimeout int32               // its timeout in milliseconds, if it was to renew an expired ID; else 0
	mustInit    bool                // Begin must bump the epoch first: a late request could join the next transaction

	txn     *transaction       // the open one, or the last
	markers *transport.Markers // of the last transaction; nil: there is nothing to wait for

	sendsHeartbeats    bool // automatically, while a transaction is open
	stopHeartbeats     context.CancelFunc
	warnedNoHeartbeats bool
	warnedOwnOutput    bool

	claimTimeout  time.Duration // overrides TransactionTimeout once the session uses claims; 0: no override
	warnedTimeout bool

	changes    []StateChange // not yet delivered to hooks
	notifying  bool          // a goroutine is delivering changes
	closeBegun bool
	consumer   *kgo.Client // the last one that checkConsumer has accepted
}

// New returns a session for transactionalID in StateUninitialized. It does no
// I/O; Initialize does. Use the same ID after a restart of the process;
// otherwise nothing fences the transaction that a crash left open.
func New(nc *netclient.Client, transactionalID string, opts ...Opt) (*Session, error) {
	return newSession("new", nc, transactionalID, opts)
}

var errNoClient = errors.New("the netclient is nil or was not created with netclient.New")

func newSession(op string, nc *netclient.Client, transactionalID string, opts []Opt) (*Session, error) {
	bad := func(err error) (*Session, error) {
		return nil, &Error{Op: op, Err: err, flags: isNeverSent}
	}
	if nc == nil || door.Of(nc) == nil {
		return bad(errNoClient)
	}
	if transactionalID == "" {
		return bad(ErrEmptyID)
	}
	// The length that a two-byte compact string holds, as in kgo.
	if len(transactionalID) > 16382 {
		return bad(fmt.Errorf("the transactional ID has %d bytes; the maximum is 16382", len(transactionalID)))
	}
	cfg, err := newConfig(opts)
	if err != nil {
		return bad(err)
	}
	s := &Session{
		nc: nc, tc: door.Of(nc), id: transactionalID, cfg: cfg,
		kind:   statemachine.Kind{TwoPhase: cfg.twoPhase},
		op:     make(chan struct{}, 1),
		closed: make(chan struct{}),
		ident:  coordinator.NoIdentity, lostInit: coordinator.NoIdentity,
	}
	s.ledger.Session = repairer{s}
	s.closing, s.cancelClosing = context.WithCancelCause(context.Background())
	s.tc.EachHook(func(h kgo.Hook) {
		switch h.(type) {
		case HookStateChange, HookSessionChange:
			s.hasStateHook = true
		}
	})
	if cfg.ownConnection {
		s.lane, s.closeLane = s.tc.OwnLane()
	} else {
		s.lane = s.tc.LaneOf(transactionalID)
	}
	return s, nil
}

// TransactionalID returns the session's transactional ID.
func (s *Session) TransactionalID() string { return s.id }

// Client returns the netclient that the session uses.
func (s *Session) Client() *netclient.Client { return s.nc }

// State returns the session's state. It does not block.
func (s *Session) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// Err returns why the session is in an error state, or why a commit or abort is
// unresolved, and nil otherwise. It does not block.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Reusable reports whether the session is in StateReady, or can get there with
// an Abort, so that a pool may hand it to the next user. It does not block.
func (s *Session) Reusable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kind.Resumed || s.closeBegun {
		return false
	}
	switch s.state {
	case StateReady, StateInTransaction, StateAbortableError:
		return true
	case StateAborting:
		return s.busy // else the abort is unresolved
	}
	return false
}

// ProducerID returns the producer ID, or -1 before Initialize.
func (s *Session) ProducerID() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ident.ID
}

// ProducerEpoch returns the producer epoch, or -1 before Initialize. It changes
// with Initialize and, from transaction.version 2 on, at the end of each
// transaction.
func (s *Session) ProducerEpoch() int16 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ident.Epoch
}

// take acquires the slot for c; the caller defers releaseSlot. It fails immediately if c
// is not legal, and checks again after waiting, since the state may have changed.
func (s *Session) take(ctx context.Context, c statemachine.Call, op string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.legalLocked(c) {
		return s.stateErrorLocked(op)
	}
	if s.trySlotLocked(c) {
		return nil
	}
	s.mu.Unlock()
	err := s.slot(ctx, c, op)
	s.mu.Lock()
	if err == nil && !s.legalLocked(c) {
		err = s.stateErrorLocked(op)
		s.busy = false
		<-s.op
	}
	return err
}

// trySlotLocked takes the slot for c if it is free. s.mu is held.
func (s *Session) trySlotLocked(c statemachine.Call) bool {
	select {
	case s.op <- struct{}{}:
		s.running, s.busy = c, true
		return true
	default:
		return false
	}
}

// slot waits for the slot.
func (s *Session) slot(ctx context.Context, c statemachine.Call, op string) error {
	select {
	case s.op <- struct{}{}:
	case <-ctx.Done():
		return s.fail(op, isNeverSent, false, context.Cause(ctx))
	case <-s.closing.Done():
		return s.fail(op, isNeverSent, false, ErrClosed)
	}
	s.mu.Lock()
	s.running, s.busy = c, true
	s.mu.Unlock()
	return nil
}

func (s *Session) releaseSlot() {
	s.cancelCall(nil)
	s.mu.Lock()
	s.busy = false
	s.unlockAndNotify()
	<-s.op
}

func (s *Session) legalLocked(c statemachine.Call) bool {
	return statemachine.May(statemachine.State(s.state), s.kind, c)
}

// fail builds the error of op from the present state.
func (s *Session) fail(op string, f flags, maybeSent bool, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.errorLocked(op, f, maybeSent, err)
}

// bound returns a context for the call that holds the slot. It is also canceled when
// Close begins, and by releaseSlot if an application's participant may see it.
func (s *Session) bound(ctx context.Context) context.Context {
	if s.ofCommitter {
		return ctx
	}
	if ctx == context.Background() && !s.hasAppParticipant.Load() {
		return s.closing
	}
	ctx, cancel := context.WithCancelCause(ctx)
	s.callCancel.Store(cancel)
	if s.closing.Err() != nil { // beginClosing may have missed it
		cancel(ErrClosed)
	}
	return ctx
}

// cancelCall cancels the context that bound last returned.
func (s *Session) cancelCall(cause error) {
	var none context.CancelCauseFunc
	if cancel, _ := s.callCancel.Swap(none).(context.CancelCauseFunc); cancel != nil {
		cancel(cause)
	}
}

// beginClosing interrupts all waits of the session. The contexts of calls and
// transactions are not children of s.closing, which would cost each small transaction a
// dozen allocations.
func (s *Session) beginClosing(cause error) {
	s.cancelClosing(cause)
	s.cancelCall(cause)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.txn != nil {
		s.txn.cancel(cause)
	}
	s.markers.Drop()
}

func (s *Session) notify(c StateChange) {
	transport.CallHooks(s.tc, func(h HookStateChange) { h.OnStateChange(c) })
	s.tc.Logger().Log(kgo.LogLevelDebug, "transaction session changed state",
		"transactional_id", c.TransactionalID, "from", c.From.String(), "to", c.To.String(),
		"producer_id", c.ProducerID, "producer_epoch", c.ProducerEpoch, "err", c.Err)
}
