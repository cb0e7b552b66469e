package txntest

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Kafka has two bugs in read_committed share groups, and kfake has neither. Both depend on where a partition's aborted
// batches are, so the proxy reads the partitions of each topic in which a transaction has aborted.
//
// This file has the first bug: aborted records fill the window of locked offsets, and the partition delivers nothing
// more. The proxy then keeps kfake from reaching those records. share_cutbatch.go has the second.

// abortedBatches lists the aborted batches of a partition, from a group's start offset on.
type abortedBatches struct {
	start   int64 // the group's start offset
	next    int64 // where reading continues
	batches []span
}

// abortedIn returns the aborted batches that lie ahead of the group. It returns nil if the group reads them
// like any others, or if node does not lead the partition.
func (g *shareGroup) abortedIn(part sharePart, node *node) *abortedBatches {
	if !g.configured().readsCommitted || !g.all.hasAborts(part.topic) {
		return nil
	}
	start, ok := g.startOffset(part)
	if !ok {
		return nil
	}
	a := g.aborted[part]
	if a == nil || start < a.start || start > a.next {
		a = &abortedBatches{next: start}
		g.aborted[part] = a
	}
	a.start = start
	a.batches = slices.DeleteFunc(a.batches, func(b span) bool { return b.last < start })
	if !a.readToEnd(part, node) {
		return nil
	}
	return a
}

// hasAborts reports whether a transaction that wrote to a topic has aborted.
func (sg *shareGroups) hasAborts(topic [16]byte) bool {
	name, _ := sg.topicName(topic)
	sg.waits.mu.Lock()
	defer sg.waits.mu.Unlock()
	return sg.waits.aborted.ids[topic] || sg.waits.aborted.names[name]
}

// startOffset returns the group's start offset in kfake. ok is false if that is yet to become the partition's end.
func (g *shareGroup) startOffset(part sharePart) (offset int64, ok bool) {
	name, _ := g.all.topicName(part.topic)
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	req.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{
		GroupID: g.name,
		Topics:  []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: name, Partitions: []int32{part.partition}}},
	}}
	for _, n := range g.all.c.nodes {
		resp, err := n.admin.call(req)
		if err != nil {
			continue
		}
		group := resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
		if group.ErrorCode == kerr.NotCoordinator.Code {
			continue
		}
		if group.ErrorCode != 0 {
			break
		}
		offset = group.Topics[0].Partitions[0].StartOffset
		return max(offset, 0), offset >= 0 || g.configured().startsAtEarliest
	}
	return 0, false
}

// readToEnd adds the aborted batches up to the last stable offset, and reports whether it could read them.
func (a *abortedBatches) readToEnd(part sharePart, node *node) bool {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = part.partition
	p.FetchOffset = a.next
	p.PartitionMaxBytes = math.MaxInt32
	req := kmsg.NewPtrFetchRequest()
	req.Version = 13
	req.IsolationLevel = 1
	req.MaxBytes = math.MaxInt32
	req.Topics = []kmsg.FetchRequestTopic{{TopicID: part.topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := node.admin.call(req)
	if err != nil {
		return false
	}
	topics := resp.(*kmsg.FetchResponse).Topics
	if len(topics) == 0 || topics[0].Partitions[0].ErrorCode != 0 {
		return false
	}
	a.add(&topics[0].Partitions[0])
	return true
}

func (a *abortedBatches) add(rp *kmsg.FetchResponseTopicPartition) {
	ahead := rp.AbortedTransactions
	slices.SortFunc(ahead, func(x, y kmsg.FetchResponseTopicPartitionAbortedTransaction) int {
		return cmp.Compare(x.FirstOffset, y.FirstOffset)
	})
	isAborting := make(map[int64]bool) // by producer ID
	for _, batch := range splitBatches(rp.RecordBatches) {
		offsets := span{firstOffset(batch), lastOffset(batch)}
		for len(ahead) > 0 && ahead[0].FirstOffset <= offsets.last {
			isAborting[ahead[0].ProducerID] = true
			ahead = ahead[1:]
		}
		producer := int64(binary.BigEndian.Uint64(batch[batchProducer:]))
		switch {
		case isMarker(batch):
			delete(isAborting, producer)
		case isTransactional(batch) && isAborting[producer]:
			a.batches = append(a.batches, offsets)
		}
		a.next = offsets.last + 1
	}
}

// beforeStall returns how many offsets can be acquired from next on, before the first run of aborted records that
// fills a window. stalls is false if there is no such run.
func (a *abortedBatches) beforeStall(next, window int64) (n int64, stalls bool) {
	var run int64
	for _, b := range a.batches {
		if b.last < next {
			continue
		}
		if b.first > next {
			n += b.first - next
			next = b.first
			run = 0
		}
		run += b.last + 1 - next
		next = b.last + 1
		if run >= window {
			return n, true
		}
	}
	return 0, false
}
