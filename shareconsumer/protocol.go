package shareconsumer

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// protocol is a member of a share group (KIP-932). It joins the group, fetches records, holds their locks
// and sends the acknowledgements that are not part of a transaction.
//
// This package implements the share group protocol itself. kgo's share consumer hides the member ID and
// epoch, accepts the previous poll's records automatically, and keeps its acknowledgements private. A
// transaction needs control of all three.
//
//   - Each leader has one request in flight, because the epochs of a share session must be consecutive.
//     On a second connection, an acknowledgement could overtake the fetch with the epoch before it.
//   - One mutex guards the state, and any code that changes the state calls sendPending. A goroutine
//     and queue per leader would duplicate that state and allocate more.
//   - Each record is in exactly one stage (record.go). A staged record belongs to its transaction, so
//     MarkAcks fails for it and Poll never accepts it.
//   - The application may modify a record, and then abort. To return the record a second time, the
//     consumer therefore decodes the fetched bytes again.
//   - When a connection closes or the broker forgets a share session, all locks of that session are
//     lost together. Its outstanding acknowledgements then fail, since a retry could not succeed.
type protocol struct {
	txns *transactions // called only through the methods in transactions.go

	tc              *transport.Client
	log             kgo.Logger
	warnings        transport.Warnings // for lines that an outage would repeat
	group           string
	memberID        string
	cfg             config
	hooks           hooks
	shareLane       *transport.Lane // for fetches and acknowledgements; the share sessions belong to its connections
	closeLane       func()          // closes shareLane
	coordinatorLane *transport.Lane // for heartbeats

	closing         context.Context // canceled when Close begins
	beginClosing    context.CancelFunc
	life            context.Context // canceled when Close stops waiting for responses
	endLife         context.CancelFunc
	closed          chan struct{} // closed when Close has finished
	heartbeatNow    chan struct{} // wakes the heartbeat loop
	heartbeatsEnded chan struct{} // closed when the heartbeat loop exits
	work            sync.WaitGroup

	mu      sync.Mutex // guards the fields below and those of txns; never held across I/O or callbacks
	phase   phase
	changed chan struct{} // closed by wakeWaiters
	timer   *time.Timer   // fires at the next deadline; see setTimer

	// Membership.
	heartbeating   bool // the heartbeat loop was started
	topics         []string
	subscribed     map[string]bool // topics, as a set
	topicsVersion  int             // incremented when topics changes
	topicsKnown    int             // the version that the coordinator knows; -1: unknown
	epoch          int32           // member epoch
	heartbeatSent  bool            // the coordinator may know the member
	heartbeatsDone int
	heartbeatErr   error // error of the last heartbeat or heartbeat attempt

	// Partitions and their leaders.
	assignment     map[partitionKey]bool
	partitions     map[partitionKey]*sharePartition // assigned partitions at their current leaders
	leaderUnknown  map[partitionKey]error           // why the known leader must not be used
	findingLeaders bool                             // findLeaders is running
	nodes          map[int32]*node
	lockDuration   time.Duration // from the last fetch response; 0 if unknown

	// Records waiting for Poll.
	buffer        recordBuffer
	pace          pace
	paused        map[string]bool                // topics
	skipped       map[scheduler.PartitionID]bool // see skip
	lastDelivery  int64                          // the delivery count from which records are kept without a lock; 0 if none is
	drained       bool                           // no more fetches: see drain
	standingBy    bool                           // the member is in a long pause: see standBy
	fetchingAhead bool                           // sendPending also fetches from nodes that have no records in the buffer
	pollsWaiting  int
	polled        []*lockedRecord // with ImplicitAcks, the records that the next Poll accepts
	pollErr       error           // group or node error for the next Poll to return
	partitionErrs []PartitionError
	longWait      *transport.WaitLog // non-nil while waiting for usable partitions

	// Acknowledgements. Each FlushAcks ends a round of marks, and waits until no mark of
	// this round or an earlier one is unresolved.
	round            int
	unresolved       map[int]int // how many marks of each round have no result
	flushing         []*flush
	flushedSincePoll bool       // disables fetching ahead; see takeBuffered
	failedAcks       AckResults // for the next FlushAcks

	fates fates

	// Pending notifications for the application.
	notifying          bool // notify is running
	results            AckResults
	unbuffered         []*kgo.Record // left the buffer without a Poll
	lostLocks          int
	noRenewalsErr      error
	noRenewalsReported bool
}

func (pr *protocol) init(tc *transport.Client, group string, cfg config, txns *transactions) {
	*pr = protocol{
		txns: txns, tc: tc, log: tc.Logger(), group: group, memberID: newMemberID(), cfg: cfg, coordinatorLane: tc.Lane(),
		closed: make(chan struct{}), heartbeatNow: make(chan struct{}, 1), heartbeatsEnded: make(chan struct{}), changed: make(chan struct{}),
		pace: pace{most: cfg.maxRecords, limit: cfg.maxRecords}, topics: cfg.topics, subscribed: set(cfg.topics), topicsKnown: -1,
		leaderUnknown: make(map[partitionKey]error), nodes: make(map[int32]*node), paused: make(map[string]bool),
		skipped:    make(map[scheduler.PartitionID]bool),
		unresolved: make(map[int]int),
	}
	pr.fates = fates{proto: pr}
	tc.EachHook(pr.hooks.add)
	lane, closeLane := tc.ShareLane()
	pr.shareLane, pr.closeLane = lane, sync.OnceFunc(closeLane)
	pr.closing, pr.beginClosing = context.WithCancel(context.Background())
	pr.life, pr.endLife = context.WithCancel(context.Background())
}

// now returns the current time for lock expiry. It differs from time.Now only in tests that
// advance the clock of a txntest cluster.
func (pr *protocol) now() time.Time { return time.Now().Add(pr.tc.Ahead()) }

// sendPending sends every node its next request, if it has one and none is in flight. It must
// be called after every state change. mu is held.
func (pr *protocol) sendPending() {
	if pr.life.Err() != nil {
		return
	}
	now := pr.now()
	for _, n := range pr.nodes {
		n.sendNext(now)
	}
	pr.setTimer(now)
}

// setTimer sets the timer to the next deadline: ending a backoff, sending marks that no fetch
// has carried, renewing locks, sending a keepalive, or closing a session held open for a
// commit. mu is held.
func (pr *protocol) setTimer(now time.Time) {
	var next time.Time
	at := func(t time.Time) {
		if t.After(now) && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	for _, n := range pr.nodes {
		at(n.notBefore)
		at(n.quota.notBefore)
		if t, ok := n.keepAliveAt(); ok {
			at(t)
		}
		if n.isIdle() {
			at(n.session.commitsKnownAt)
		}
		for _, p := range n.partitions {
			at(p.notBefore)
			at(p.sendBy)
			at(p.resendAt)
		}
		if !n.autoRenews() {
			continue
		}
		for acq := range n.session.acquisitions {
			if t, ok := acq.renewAt(now); ok && t.After(now) {
				at(t)
			} else if ok { // overdue, for example because an abort requeued the records late
				at(now.Add(1))
			}
		}
	}
	switch {
	case next.IsZero() && pr.timer != nil:
		pr.timer.Stop()
	case next.IsZero():
	case pr.timer == nil:
		pr.timer = time.AfterFunc(next.Sub(now), pr.onTimer)
	default:
		pr.timer.Reset(next.Sub(now))
	}
}

func (pr *protocol) onTimer() {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	now := pr.now()
	pr.txns.stopDoomedRenewals(now)
	pr.autoRenew(now)
	pr.sendPending()
}

// wait releases mu until the state changes, then reacquires it. It returns an error if ctx
// is done or Close has finished. mu is held.
func (pr *protocol) wait(ctx context.Context) error { return pr.waitUnless(ctx, pr.closed) }

// waitUnless is wait, but returns ErrClosed when ended is closed. If ended is nil, it waits
// after Close too.
func (pr *protocol) waitUnless(ctx context.Context, ended <-chan struct{}) error {
	changed := pr.changed
	pr.unlockAndNotify()
	defer pr.mu.Lock()
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-ended:
		return ErrClosed
	}
}

// wakeWaiters wakes all goroutines blocked in wait. mu is held.
func (pr *protocol) wakeWaiters() {
	close(pr.changed)
	pr.changed = make(chan struct{})
}
