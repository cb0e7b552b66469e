package txntest

import (
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// coordinator is the transaction coordinator for all nodes. It decides the
// response to each request and uses kfake to write the markers.
type coordinator struct {
	c *Cluster

	mu      sync.Mutex // guards the fields below; never held while blocking
	txns    map[string]*transaction
	moved   map[string]int32 // coordinators that MoveCoordinator chose
	stalls  int
	waiting []*transaction // whose markers are stalled
	reject  rejection
}

// rejection is the error to return for upcoming share group registrations.
type rejection struct {
	code  int16
	times int
}

func newCoordinator(c *Cluster) *coordinator {
	return &coordinator{c: c, txns: make(map[string]*transaction), moved: make(map[string]int32)}
}

// take returns the transaction for id, held; the caller must release it. It
// returns nil if the cluster is closing.
func (co *coordinator) take(id string) *transaction {
	co.mu.Lock()
	t := co.txns[id]
	if t == nil {
		t = &transaction{id: id, busy: make(chan struct{}, 1), owner: noIdentity, inKfake: noIdentity, previous: noIdentity, timedOut: noIdentity}
		co.txns[id] = t
	}
	co.mu.Unlock()
	if !t.hold(co.c.closing) {
		return nil
	}
	if !t.loaded {
		if err := co.load(t); err != nil {
			t.release()
			return nil
		}
		t.loaded = true
	}
	return t
}

// load reads the ID's state from kfake, which may have restored it from a
// kfake.DataDir.
func (co *coordinator) load(t *transaction) error {
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.Version, find.CoordinatorKey, find.CoordinatorType = 1, t.id, 1
	kresp, err := co.c.callKfake(find)
	if err != nil {
		return err
	}
	t.kfakeNode = kresp.(*kmsg.FindCoordinatorResponse).NodeID
	if t.kfakeNode < 0 || int(t.kfakeNode) >= len(co.c.nodes) {
		return fmt.Errorf("txntest: coordinator of %q: %w", t.id, kerr.CoordinatorNotAvailable)
	}
	if _, ok := co.c.kfakeKeys[int16(kmsg.DescribeTransactions)]; !ok {
		return nil
	}
	desc := kmsg.NewPtrDescribeTransactionsRequest()
	desc.TransactionalIDs = []string{t.id}
	if kresp, err = co.adminAt(t).call(desc); err != nil {
		return err
	}
	for _, s := range kresp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
		if s.ErrorCode != 0 {
			continue
		}
		t.owner = identity{s.ProducerID, s.ProducerEpoch}
		t.inKfake = t.owner
		t.timeout = time.Minute
		if s.State == stateOngoing.String() {
			if co.c.cfg.kip939 {
				t.timeout = 0 // it may be a two-phase transaction, which must not time out
			}
			co.begin(t)
		}
	}
	return nil
}

// adminAt returns the superuser's connection to the broker where kfake coordinates t.
func (co *coordinator) adminAt(t *transaction) *adminConn { return co.c.nodes[t.kfakeNode].admin }

// nodeOf returns the node that clients see as the coordinator of t. t is held.
func (co *coordinator) nodeOf(t *transaction) int32 {
	co.mu.Lock()
	node, ok := co.moved[t.id]
	co.mu.Unlock()
	if !ok {
		node = t.kfakeNode
	}
	return co.c.failoverNode(node)
}

// begin begins a transaction, unless one is ongoing. t is held.
func (co *coordinator) begin(t *transaction) {
	if t.state == stateOngoing {
		return
	}
	t.state = stateOngoing
	t.serial++
	t.started = co.c.clock.now()
	t.heartbeatAt = t.started
	t.last, t.timedOut = nil, noIdentity
	co.watchTimeout(t)
	co.watchSession(t)
}

// watchTimeout sets the alarm for the transaction timeout of t.
func (co *coordinator) watchTimeout(t *transaction) {
	co.watch(t, 0, t.started, t.timeout, co.timedOut)
}

// watchSession sets the alarm for the session timeout of t, counted from the last heartbeat.
func (co *coordinator) watchSession(t *transaction) {
	co.watch(t, 1, t.heartbeatAt, t.session, co.sessionLost)
}

// watch sets an alarm of t, by its index, to from + limit. A limit of 0 means never.
func (co *coordinator) watch(t *transaction, alarm int, from time.Time, limit time.Duration, over func(*transaction, uint64)) {
	t.alarms[alarm].stop()
	t.alarms[alarm] = nil
	if limit <= 0 {
		return
	}
	serial := t.serial
	t.alarms[alarm] = co.c.clock.after(from.Add(limit).Sub(co.c.clock.now()), func() { over(t, serial) })
}

// timedOut aborts a transaction that is still ongoing at its timeout. serial
// distinguishes it from later transactions.
func (co *coordinator) timedOut(t *transaction, serial uint64) {
	if !t.hold(co.c.closing) {
		return
	}
	defer t.release()
	if t.serial == serial && t.state == stateOngoing {
		co.abort(t)
	}
}

// sessionLost aborts a transaction after its session timeout, unless there was a heartbeat.
func (co *coordinator) sessionLost(t *transaction, serial uint64) {
	if !t.hold(co.c.closing) {
		return
	}
	defer t.release()
	if t.serial != serial || t.state != stateOngoing {
		return
	}
	if co.c.clock.now().Before(t.heartbeatAt.Add(t.session)) {
		co.watchSession(t)
		return
	}
	co.abort(t)
}

// abort performs a coordinator-initiated abort of an ongoing transaction, which
// bumps the epoch at every transaction version. At version 0 the owner is
// fenced; otherwise it may still abort or send InitProducerId. t is held.
func (co *coordinator) abort(t *transaction) int16 {
	owner := t.owner
	if co.c.abortSkips.Load() && co.c.txnVersion.Load() >= 2 && owner.epoch < lastEpoch-1 && !t.outdated {
		t.owner.epoch++
		t.hasSkipped = true
	}
	code := co.end(t, false, true)
	t.timedOut = owner
	if co.c.txnVersion.Load() == 0 {
		t.previous = noIdentity
	}
	return code
}

// addPartitions adds partitions that do not exist in kfake to the transaction.
// DescribeTransactions shows them, and EndTxn finds an ongoing transaction even if
// kfake has none.
func (co *coordinator) addPartitions(t *transaction, topic string, partitions ...int32) {
	co.begin(t)
	if t.partitions == nil {
		t.partitions = make(map[string]map[int32]bool)
	}
	if t.partitions[topic] == nil {
		t.partitions[topic] = make(map[int32]bool)
	}
	for _, p := range partitions {
		t.partitions[topic][p] = true
	}
}
