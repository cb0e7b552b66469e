package txnsession

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/txn/markerrepair"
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

	op         slot         // held by the running state-changing call
	callCancel atomic.Value // the context.CancelCauseFunc of that call; see bound

	closing       context.Context // canceled when Close begins, with ErrClosed
	cancelClosing context.CancelCauseFunc
	closed        chan struct{} // closed when Close has done its work

	work sync.WaitGroup // every goroutine of the session

	ledger            markerrepair.Handle // for the markers that Kafka may lose
	attached          attachments
	hasAppParticipant atomic.Bool // Enlist was called, in any transaction
	requests          *requests   // nil unless the session is a pool's
	aborts            *abortLog   // a pool's sessions share one

	// mu guards the fields below. It is never held during a request or a call into the
	// application.
	mu    sync.Mutex
	err   error // why state is an error state, or a commit or abort unresolved
	state State

	running statemachine.Call // the call that has put its value into op, while busy
	busy    bool

	ident            identity
	seqs             map[partition]int32 // the next sequence numbers of ident
	tenure           tenure
	txnVersion       int16  // transaction.version at the last Initialize or Begin
	mustInit         bool   // Begin must bump the epoch first: a late request could join the next transaction
	beginInitializes bool   // a Begin has tried to bump the epoch, and has not succeeded yet
	commits          uint32 // counts the transactions that are known to be committed

	yield *yield // nil unless the next Begin must wait for a successor

	txn              *transaction       // the open one, or the last
	markers          *transport.Markers // of the last transaction; nil: there is nothing to wait for
	confirmation     confirmation       // of those markers
	registerFailures registerFailures
	heartbeats       heartbeats

	claimTimeout time.Duration // overrides TransactionTimeout once the session uses claims; 0: no override
	consumer     *kgo.Client   // the last one that checkConsumer has accepted

	changes   []StateChange // not yet delivered to hooks
	notifying bool          // a goroutine is delivering changes

	closeBegun      bool
	warnedTimeout   bool
	warnedOwnOutput bool
}

// attachments holds the per-session state of other packages in this module.
type attachments struct {
	writer   door.Slot // shared by the session's producers
	producer closer    // the one that producer.For returns; guarded by Session.mu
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
	if door.Of(nc) == nil {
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
		op:     make(slot, 1),
		closed: make(chan struct{}), aborts: new(abortLog),
		ident: coordinator.NoIdentity, tenure: newTenure(),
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

// TransactionalID returns the session's transactional ID. To hand a transaction to another
// process, call Prepare first: see [Session.ProducerEpoch].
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

// ProducerID returns the producer ID, or -1 before Initialize. To hand a transaction to
// another process, call Prepare first: see [Session.ProducerEpoch].
func (s *Session) ProducerID() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ident.ID
}

// ProducerEpoch returns the producer epoch, or -1 before Initialize. It changes
// with Initialize and, from transaction.version 2 on, at the end of each
// transaction.
//
// Call [Session.Prepare] before you hand the transactional ID, producer ID and epoch to
// [Resume]. Only Prepare waits for all records, fails if one has failed, and keeps the
// session from adding more. Without it, the other process may commit a part of the
// transaction, or none of it, and get no error.
func (s *Session) ProducerEpoch() int16 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ident.Epoch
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
