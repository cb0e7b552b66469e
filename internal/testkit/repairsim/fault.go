package repairsim

import (
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// None of these faults leaves a partition without a leader, so none loses a marker: see outage.go for those.

// disturb runs a fault now, or a little later so that it falls into one of the next calls.
func (w *world) disturb(what string, fault func() error) bool {
	delay := pick(w, 0, w.upTo(10*w.latency+time.Millisecond))
	w.disturbUntil(delay)
	run := func() {
		w.logf("%s", what)
		assert.NoError(w, fault(), what)
	}
	if delay == 0 {
		run()
	} else {
		w.after(delay, run)
	}
	return true
}

func (w *world) disturbUntil(d time.Duration) {
	if end := time.Now().Add(d); end.After(w.disturbed) {
		w.disturbed = end
	}
}

func (w *world) after(d time.Duration, fn func()) {
	w.background.Go(func() {
		time.Sleep(d) //nolint:forbidigo // in a bubble
		fn()
	})
}

// awaitCalm waits for the faults that have begun, so that kgo's clients need no error handling.
func (w *world) awaitCalm() {
	if d := time.Until(w.disturbed); d >= 0 {
		w.idle(d + time.Millisecond)
	}
}

// leader is a partition that gets the application's markers, and the node that leads it, or -1.
type leader struct {
	topicPartition

	node int32
}

type topicPartition struct {
	topic     string
	partition int32
}

func (w *world) leaders() (all []leader) {
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range append(w.logs(), outputs[0], outputs[1], offsetsTopic) {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	resp, err := req.RequestWith(w.ctx(), w.admin)
	require.NoError(w, err)
	slices.SortFunc(resp.Topics, func(a, b kmsg.MetadataResponseTopic) int { return strings.Compare(*a.Topic, *b.Topic) })
	for _, rt := range resp.Topics {
		w.history.nameTopic(rt.TopicID, *rt.Topic)
		nodes := make([]int32, len(rt.Partitions))
		for _, rp := range rt.Partitions {
			nodes[rp.Partition] = rp.Leader
		}
		for partition, node := range nodes {
			all = append(all, leader{topicPartition{*rt.Topic, int32(partition)}, node})
		}
	}
	return all
}

func (w *world) elect(what string, leaders []leader) bool {
	return w.disturb(what, func() error {
		for _, l := range leaders {
			_ = w.cluster.MoveLeader(l.topic, l.partition, l.node) // fails only during a concurrent restart or outage
		}
		return nil
	})
}

// advanceLeaderEpochs keeps every leader, as the reassignment of a follower does.
func (w *world) advanceLeaderEpochs() bool { return w.elect("leader epochs advance", w.leaders()) }

func (w *world) moveLeaders() bool {
	var moved []leader
	for _, l := range w.leaders() {
		if l.node = w.rng.Int32N(w.nodes); l.partition != shortPartition && w.oneIn(2) {
			moved = append(moved, l)
		}
	}
	return w.elect("leaders move", moved)
}

func (w *world) moveCoordinator() bool {
	id, node := pick(w, w.writers...).id, w.rng.Int32N(w.nodes)
	return w.disturb("the coordinator of "+id+" moves", func() error { return w.cluster.MoveCoordinator(id, node) })
}

// restartNode fails a node over directly. It spares node 0, which leads the partition that lacks replicas.
func (w *world) restartNode() bool {
	if !w.cuts || w.nodes == 1 {
		return false
	}
	node := 1 + w.rng.Int32N(w.nodes-1)
	w.logf("node %d restarts", node)
	w.disturbUntil(0)
	require.NoError(w, w.cluster.RestartNode(node))
	return true
}

func (w *world) slowMarkers() bool {
	d := w.upTo(pick(w, time.Second, 15*time.Second))
	w.logf("markers take %v", d)
	w.disturbUntil(d)
	w.after(d, w.cluster.StallMarkers())
	return true
}

func (w *world) liveProcess() *process {
	return pickIf(w, w.processes, func(p *process) bool { return !p.isDead() })
}

func (w *world) resetConnections() bool {
	p := w.liveProcess()
	return p != nil && w.reset(p)
}

func (w *world) reset(p *process) bool {
	return w.cuts && w.disturb("the connections of "+p.name+" are reset", func() error {
		p.net.DownAll()
		p.net.UpAll()
		return nil
	})
}

func (w *world) cutRequest() bool {
	p := w.liveProcess()
	return p != nil && w.cut(p, pick(w,
		kmsg.Produce, kmsg.Produce, kmsg.EndTxn, kmsg.EndTxn, kmsg.TxnOffsetCommit, kmsg.AddOffsetsToTxn, kmsg.AddPartitionsToTxn,
		kmsg.InitProducerID, kmsg.Metadata, kmsg.DescribeTransactions, kmsg.DescribeProducers, kmsg.OffsetFetch, kmsg.ListOffsets,
	), w.rng.IntN(2))
}

// cut breaks the connection at a request, which the broker gets or does not get.
func (w *world) cut(p *process, key kmsg.Key, skip int) bool {
	if !w.cuts {
		return false
	}
	action := pick(w, faultnet.CutBefore, faultnet.CutAfter, faultnet.CutAfter)
	w.logf("%s: %v at %s, skipping %d", p.name, action, key.Name(), skip)
	p.cuts = append(p.cuts, p.inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Skip: skip, Action: action}))
	return true
}
