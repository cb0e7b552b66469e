package repairsim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// symptom is what an outage does to the connections to its node.
type symptom string

const (
	frozen      symptom = "its connections survive"
	crashed     symptom = "its connections break"
	unreachable symptom = "it is unreachable, as a coordinator too"
)

// outage leaves some partitions of a node without a leader.
type outage struct {
	addr    string
	symptom symptom
	end     context.CancelFunc
	over    chan struct{}

	mu     sync.Mutex
	isDown bool
	procs  []*process
}

// cutOff applies the outage to a process, now and until it ends.
func (o *outage) cutOff(p *process) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.procs = append(o.procs, p); o.isDown && o.symptom == unreachable {
		p.net.Down(o.addr)
	}
}

// setDown breaks the connections at both ends of the outage, since none can have been opened in between.
func (o *outage) setDown(isDown bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.isDown = isDown
	for _, p := range o.procs {
		if o.symptom == frozen || p.isDead() {
			continue
		}
		if p.net.Down(o.addr); o.symptom == crashed || !isDown {
			p.net.Up(o.addr)
		}
	}
}

func (o *outage) isOver() bool {
	select {
	case <-o.over:
		return true
	default:
		return false
	}
}

// groupPartition returns where Kafka stores a group's offsets.
func groupPartition(group string) topicPartition {
	var hash int32
	for _, c := range group {
		hash = 31*hash + c
	}
	return topicPartition{offsetsTopic, max(hash, -hash) % offsetsPartitions}
}

func (w *world) beginOutage() bool { return w.outageAround(nil, pick(w, 0, w.upTo(10*w.latency))) }

// outageAround schedules an outage that includes one of the partitions, or any if there are none.
func (w *world) outageAround(partitions []topicPartition, delay time.Duration) bool {
	candidates := slices.DeleteFunc(w.leaders(), func(l leader) bool {
		hasGroup := l.topicPartition == groupPartition(groups[0]) || l.topicPartition == groupPartition(groups[2])
		return l.node < 0 || l.topic == offsetsTopic && !hasGroup
	})
	targets := slices.DeleteFunc(slices.Clone(candidates), func(l leader) bool {
		return len(partitions) > 0 && !slices.Contains(partitions, l.topicPartition)
	})
	if len(targets) == 0 {
		return false
	}
	target, spared := pick(w, targets...), pick(w, 0, 1, 3) // of four partitions, those that have another replica
	offline := slices.DeleteFunc(candidates, func(l leader) bool { return l != target && (l.node != target.node || w.rng.IntN(4) < spared) })
	length := pick(w, w.upTo(time.Second), w.upTo(15*time.Second), 9*time.Second+w.upTo(15*time.Second), 45*time.Second+w.upTo(10*time.Second))

	ctx, end := context.WithCancel(w.Context())
	o := &outage{addr: w.cluster.ListenAddrs()[target.node], symptom: pick(w, frozen, crashed, crashed, crashed, unreachable, unreachable), end: end, over: make(chan struct{})}
	o.procs, w.outages = slices.Clone(w.processes), append(w.outages, o)
	w.disturbUntil(delay + length)
	begun := make(chan struct{})
	w.background.Go(func() {
		defer close(o.over)
		wait.Sleep(ctx, delay)
		w.logf("OUTAGE of node %d; %s: %v", target.node, o.symptom, offline)
		var restores []func()
		for _, l := range offline {
			restore, err := w.cluster.TakeOffline(l.topic, l.partition)
			if assert.NoError(w, err) {
				restores = append(restores, restore)
			}
		}
		w.history.countOutage(offline, 1)
		o.setDown(true)
		close(begun)
		wait.Sleep(ctx, length)
		o.setDown(false)
		w.history.countOutage(offline, -1)
		for _, restore := range restores {
			restore()
		}
		w.logf("OUTAGE of node %d is over", target.node)
	})
	if delay == 0 {
		<-begun
	}
	return true
}

func (w *world) endOutages() bool {
	w.outages = slices.DeleteFunc(w.outages, (*outage).isOver)
	for _, o := range w.outages {
		o.end()
		<-o.over
	}
	return len(w.outages) > 0
}

// awaitOutages lets them take their whole length.
func (w *world) awaitOutages() {
	for _, o := range w.outages {
		<-o.over
	}
}

// transactInOutage has an outage hit a transaction that has written, and lets that end in any way.
func (w *world) transactInOutage() bool {
	wr := pick(w, w.writers...)
	if !w.begin(wr) || !w.write(wr) || w.offsets && w.oneIn(2) && !w.send(wr, place{w.pickGroup(), wr.slot}, w.next()) {
		return true
	}
	partitions := slices.Clone(wr.txn.to)
	for _, group := range groups {
		if _, sent := wr.txn.offsets[place{group, wr.slot}]; sent {
			partitions = append(partitions, groupPartition(group), groupPartition(group))
		}
	}
	if w.oneIn(4) { // the outage hits the next transaction's first write
		if w.end(wr, true); !w.begin(wr) {
			return true
		}
		wr.txn.to = slices.DeleteFunc(slices.Clone(partitions), func(p topicPartition) bool { return p.topic == offsetsTopic })
		w.buffer(wr)
		w.outageAround(partitions, w.upTo(3*w.latency))
	} else {
		w.outageAround(partitions, 0)
	}
	if w.oneIn(3) {
		w.buffer(wr)
	}
	pick(w,
		func() { w.conclude(wr, true) },
		func() { w.conclude(wr, true) },
		func() { w.conclude(wr, false) },
		w.awaitOutages, // it may time out
		func() { w.operatorAborts() },
		func() { w.abandon(wr); w.start(wr) },
	)()
	if w.oneIn(2) {
		w.awaitOutages()
	}
	return true
}

// feedLoopInOutage has an outage hit the partitions that the loop or relay is writing to.
func (w *world) feedLoopInOutage() bool {
	if w.loop == noLoop {
		return false
	}
	partitions := w.feed()
	for _, log := range w.logs() {
		partitions = append(partitions, topicPartition{log, 0})
	}
	if w.loop == consumerLoop {
		partitions = append(partitions, groupPartition(loopGroup))
	}
	if w.oneIn(2) { // markers wait for a dead leader until the controller notices
		w.after(w.upTo(2*time.Second), w.cluster.StallMarkers())
	}
	return w.interrupt(partitions)
}

func (w *world) usePoolInOutage() bool { return w.usePool() && w.interrupt(w.txns[len(w.txns)-1].to) }

// interrupt schedules an outage for work that has just been started in the background.
func (w *world) interrupt(partitions []topicPartition) bool {
	w.outageAround(partitions, pick(w, 0, 100*time.Millisecond, w.upTo(time.Second))+w.upTo(10*w.latency))
	if w.oneIn(2) {
		w.awaitOutages()
		w.idle(w.upTo(5 * time.Second))
	}
	return true
}

// operatorAborts aborts one of the application's open transactions as ktxn abort does.
func (w *world) operatorAborts() bool {
	nc, err := w.cluster.NewClient(netclient.RepairLostMarkers(false))
	require.NoError(w, err)
	defer nc.Close()
	committer, err := txnsession.NewCommitter(nc)
	require.NoError(w, err)
	open, err := committer.Leftovers(w.ctx(), "app/")
	require.NoError(w, err)
	if len(open) == 0 {
		return false
	}
	t := pick(w, open...)
	w.logf("an operator aborts %s", t.TransactionalID)
	w.history.addOperator(t.TransactionalID)
	if w.version >= 2 {
		committer.AbortLeftovers(w.ctx(), []txnsession.Leftover{t})
		return true
	}
	fence := kmsg.NewPtrInitProducerIDRequest() // EndTxn would let the writer commit the rest
	fence.TransactionalID, fence.ProducerID, fence.ProducerEpoch = &t.TransactionalID, t.ProducerID, t.ProducerEpoch
	fence.TransactionTimeoutMillis = int32(shortTimeout.Milliseconds())
	node := kadm.NewClient(w.admin).FindTxnCoordinators(w.ctx(), t.TransactionalID)[t.TransactionalID].NodeID
	_, err = fence.RequestWith(w.ctx(), w.admin.Broker(int(node)))
	require.NoError(w, err)
	return true
}

func (p topicPartition) String() string { return fmt.Sprint(p.topic, "/", p.partition) }
