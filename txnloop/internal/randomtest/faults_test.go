package randomtest_test

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txntest"
)

// fault does something to a process or the cluster. What has to be undone later goes to world.after.
type fault func(*world)

var faults = []fault{
	startProcess, stopProcess, killProcess, cutNetwork, pauseLoop,
	dropResponses, delayResponse, stallMarkers, moveLeader, moveCoordinator,
}

func startProcess(w *world) {
	for slot, p := range w.slots {
		if p == nil {
			w.start(slot)
			return
		}
	}
}

func stopProcess(w *world) {
	slot := w.drawSlot()
	p := w.slots[slot]
	p.logf("is told to stop")
	p.stop()
	if w.staticMembers { // its successor would fence it
		p.awaitExit()
	}
	w.replace(slot)
}

// killProcess cuts a process off for good, which is all that the cluster sees of a death. Its
// connections either close or, as when its machine dies, fall silent. Run must still return in time.
func killProcess(w *world) {
	slot := w.drawSlot()
	p := w.slots[slot]
	p.logf("dies")
	w.update(func() { w.dead[p] = true })
	w.notePossiblyLostFetch()
	pick(w.scenario, p.net.DownAll, p.net.BlackholeAll)()
	p.stop()
	w.replace(slot)
}

func cutNetwork(w *world) {
	p := w.slots[w.drawSlot()]
	w.notePossiblyLostFetch()
	w.after(w.cut(w.chooser, p.net, p.logf), func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.dead[p] {
			p.net.UpAll()
			p.net.HealAll()
		}
	})
}

// cut cuts a network off from one node or all, and returns how long that is to last.
func (w *world) cut(c chooser, net *faultnet.Net, logf func(string, ...any)) time.Duration {
	d := pick(c, 100*time.Millisecond, 2*time.Second, sessionTimeout+2*time.Second)
	addr := pick(c, w.cluster.ListenAddrs()...)
	cut := pick(c, (*faultnet.Net).DownAll, (*faultnet.Net).BlackholeAll,
		func(n *faultnet.Net) { n.Down(addr) }, func(n *faultnet.Net) { n.Blackhole(addr) })
	logf("loses its network for %v (%s)", d, nameOf(cut))
	cut(net)
	return d
}

func pauseLoop(w *world) {
	p := w.slots[w.drawSlot()]
	p.logf("pauses")
	w.update(func() {
		use(w.seen, p.loop.Pause)()
		p.pausedAt = time.Now()
		if !use(w.seen, p.loop.Status)().Paused {
			p.errorf("Status does not show the pause")
		}
	})
	end := time.Now().Add(w.upTo(3 * time.Second))
	w.undoing.Go(func() {
		for time.Now().Before(end) {
			w.update(p.noteIdle)
			wait.Sleep(context.Background(), min(5*time.Millisecond, time.Until(end)))
		}
		p.logf("resumes")
		w.update(func() {
			p.pausedAt, p.idleAt = time.Time{}, time.Time{}
			use(w.seen, p.loop.Resume)()
		})
	})
}

func dropResponses(w *world) {
	w.inject(txntest.Fault{Action: pick(w.scenario, txntest.CutAfter, txntest.CutAfter, txntest.CutBefore), Times: pick(w.scenario, 1, 1, 3)})
}

func delayResponse(w *world) {
	w.inject(txntest.Fault{Action: txntest.Delay, Delay: pick(w.scenario, 300*time.Millisecond, 3*time.Second)})
}

// inject applies a fault to some kind of request, mostly one that decides a transaction.
func (w *world) inject(f txntest.Fault) {
	keys := []kmsg.Key{
		kmsg.Key(txntest.AnyKey), kmsg.EndTxn, kmsg.EndTxn, kmsg.EndTxn, kmsg.Produce, kmsg.Produce, kmsg.InitProducerID,
	}
	switch {
	case w.kind.share:
		keys = append(keys, kmsg.ShareFetch, kmsg.ShareAcknowledge, kmsg.ShareGroupHeartbeat)
	case w.kind.classic:
		keys = append(keys, kmsg.TxnOffsetCommit, kmsg.OffsetFetch, kmsg.Fetch, kmsg.JoinGroup, kmsg.SyncGroup)
	default:
		keys = append(keys, kmsg.TxnOffsetCommit, kmsg.OffsetFetch, kmsg.Fetch, kmsg.ConsumerGroupHeartbeat)
	}
	if w.transactionVersion < 2 {
		keys = append(keys, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn)
	}
	f.Key, f.Node, f.Skip = int16(pick(w.scenario, keys...)), txntest.AnyNode, w.rand.IntN(3)
	w.injectForAWhile(f)
}

func (w *world) injectForAWhile(f txntest.Fault) {
	w.logf("fault for %s: %+v", kmsg.NameForKey(f.Key), f)
	hitsFetches := f.Key == int16(kmsg.ShareFetch) || f.Key == txntest.AnyKey
	if hitsFetches && f.Action == txntest.CutAfter {
		w.notePossiblyLostFetch()
	}
	injection := w.cluster.Inject(f)
	w.after(4*time.Second, func() {
		if injection.Remove(); injection.Hits() > 0 {
			w.seen.add(responseDropped)
		}
	})
}

func (w *world) notePossiblyLostFetch() { w.update(func() { w.mayHaveLostFetch = true }) }

func stallMarkers(w *world) {
	d := w.upTo(2 * time.Second)
	w.logf("markers stall for %v", d)
	w.after(d, w.cluster.StallMarkers())
}

func moveLeader(w *world) {
	topic, partition, node := pick(w.scenario, w.topics...), w.rand.Int32N(w.partitions), w.drawNode()
	switch {
	case w.oneIn(2):
		topic = outputTopic
	case w.kind.claims && w.oneIn(3):
		topic, partition = claimTopic, 0
	}
	err := w.cluster.MoveLeader(topic, partition, node)
	if topic == claimTopic && err != nil {
		require.ErrorContains(w.t, err, "not found", "only a claim log that no member has created yet cannot move")
		return
	}
	require.NoError(w.t, err)
	w.logf("%s/%d moves to node %d", topic, partition, node)
}

func moveCoordinator(w *world) {
	node := w.drawNode()
	w.logf("the transactional IDs move to node %d", node)
	for _, id := range w.transactionalIDs() {
		require.NoError(w.t, w.cluster.MoveCoordinator(id, node), id)
	}
}

func (w *world) drawNode() int32 { return w.rand.Int32N(int32(w.brokers)) }

// drawSlot returns the slot of a running process.
func (w *world) drawSlot() int {
	for {
		if slot := w.rand.IntN(len(w.slots)); w.slots[slot] != nil {
			return slot
		}
	}
}

// replace gives up the process in a slot. The first slot always gets a successor.
func (w *world) replace(slot int) {
	if w.slots[slot] = nil; slot == 0 || w.oneIn(2) {
		w.start(slot)
	}
}
