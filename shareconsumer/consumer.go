package shareconsumer

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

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

// Consumer is a member of a share group. Create one with New. It is safe for
// concurrent use.
type Consumer struct {
	backDoor

	tc              *transport.Client
	log             kgo.Logger
	group           string
	memberID        string
	cfg             config
	hooks           hooks
	shareLane       *transport.Lane // for fetches and acknowledgements; the share sessions belong to its connections
	closeLane       func()          // closes shareLane
	coordinatorLane *transport.Lane // for heartbeats
	beforeStaging   func()          // lets tests interleave a call with AcknowledgeTransactionally

	closing         context.Context // canceled when Close begins
	beginClosing    context.CancelFunc
	life            context.Context // canceled when Close stops waiting for responses
	endLife         context.CancelFunc
	closed          chan struct{} // closed when Close has finished
	heartbeatNow    chan struct{} // wakes the heartbeat loop
	heartbeatsEnded chan struct{} // closed when the heartbeat loop exits
	work            sync.WaitGroup

	mu      sync.Mutex // guards the fields below; never held across I/O or callbacks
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
	paused        map[string]bool // topics
	lastDelivery  int64           // the delivery count from which records are kept without a lock; 0 if none is
	drained       bool            // no more fetches: see drain
	fetchingAhead bool            // sendPending also fetches from nodes that have no records in the buffer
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
	staged           map[*txnsession.Session][]*lockedRecord
	claims           *claims   // with ClaimLog, else nil
	checks           uint32    // number of stageable calls, used to detect a record listed twice
	commitsKnownAt   time.Time // when brokers have the markers of all commits

	// Pending notifications for the application.
	notifying          bool // notify is running
	results            AckResults
	unbuffered         []*kgo.Record // left the buffer without a Poll
	lostLocks          int
	noRenewalsErr      error
	noRenewalsReported bool
}

var (
	errNoClient = errors.New("the netclient is nil or was not created with netclient.New")
	errNoGroup  = errors.New("the share group's name is empty")
)

// New returns a consumer for a share group. It does no I/O: the first Poll
// joins the group. The consumer uses nc's coordinator lanes, and its own
// connections for its share sessions.
func New(nc *netclient.Client, group string, opts ...Opt) (*Consumer, error) {
	const op = "new"
	bad := func(err error) (*Consumer, error) { return nil, &Error{Op: op, Group: group, Err: err} }
	if nc == nil || door.Of(nc) == nil {
		return bad(errNoClient)
	}
	if group == "" {
		return bad(errNoGroup)
	}
	cfg, err := newConfig(opts)
	if err != nil {
		return bad(err)
	}
	tc := door.Of(nc)
	c := &Consumer{
		tc: tc, log: tc.Logger(), group: group, memberID: newMemberID(), cfg: cfg, coordinatorLane: tc.Lane(),
		closed: make(chan struct{}), heartbeatNow: make(chan struct{}, 1), heartbeatsEnded: make(chan struct{}), changed: make(chan struct{}),
		pace: pace{most: cfg.maxRecords, limit: cfg.maxRecords}, topics: cfg.topics, subscribed: set(cfg.topics), topicsKnown: -1,
		leaderUnknown: make(map[partitionKey]error), nodes: make(map[int32]*node), paused: make(map[string]bool),
		unresolved: make(map[int]int), staged: make(map[*txnsession.Session][]*lockedRecord),
	}
	if cfg.claimLog != "" {
		c.claims = newClaims(c)
	}
	tc.EachHook(c.hooks.add)
	lane, closeLane := tc.ShareLane()
	c.shareLane, c.closeLane = lane, sync.OnceFunc(closeLane)
	c.closing, c.beginClosing = context.WithCancel(context.Background())
	c.life, c.endLife = context.WithCancel(context.Background())
	return c, nil
}

// newMemberID returns a random UUID in Kafka's encoding. Share group members generate their
// own member IDs.
func newMemberID() string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	return base64.RawURLEncoding.EncodeToString(id[:])
}

// Group returns the name of the consumer's group.
func (c *Consumer) Group() string { return c.group }

// PauseFetchTopics stops fetching topics and returns all paused topics.
// Buffered records of these topics are released, as are any that arrive later
// from an in-flight fetch or an aborted transaction. It does not block.
func (c *Consumer) PauseFetchTopics(topics ...string) []string {
	c.mu.Lock()
	defer c.unlockAndNotify()
	for _, t := range topics {
		c.paused[t] = true
	}
	c.releaseUnwanted()
	c.sendPending()
	return slices.AppendSeq(make([]string, 0, len(c.paused)), maps.Keys(c.paused))
}

// ResumeFetchTopics resumes fetching paused topics. It does not block.
func (c *Consumer) ResumeFetchTopics(topics ...string) {
	c.mu.Lock()
	defer c.unlockAndNotify()
	for _, t := range topics {
		delete(c.paused, t)
	}
	c.sendPending()
}

// now returns the current time for lock expiry. It differs from time.Now only in tests that
// advance the clock of a txntest cluster.
func (c *Consumer) now() time.Time { return time.Now().Add(c.tc.Ahead()) }
