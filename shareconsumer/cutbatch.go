package shareconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/share/abortstall"
)

// cutBatch is the rest of an aborted batch that has the group's start offset inside it. Each fetch that reaches such a
// batch locks records, in healthy partitions too, and then fails in all of its partitions. That repeats whenever the locks
// of the aborted records expire. The member therefore finishes those records itself:
//
//  1. It stops fetching from the leader, and looks up which partition has such a batch.
//  2. It acknowledges the rest of the batch as a gap. That succeeds if its failed fetches have locked all of it.
//  3. Otherwise it fetches that batch alone, which fails but locks more of it. It then acknowledges ranges of halving size,
//     because the response does not say what is locked, and other members may hold parts. This step repeats.
//
// The log shows that these offsets are aborted, so no acknowledgement can lose a record.
//
// The committed records that the first fetch has locked are redelivered when their locks expire. Closing the share
// session would release them sooner. But then the first fetch of the next member could lock them again, and five members
// that start together would take them to the delivery limit.
//
// protocol.mu guards a cutBatch.
type cutBatch struct {
	next, last int64 // the offsets that are not known to be finished
	size       int64 // how many of them the next acknowledgement has; 0 if a fetch is next
	fetches    int   // how many fetches there have been since the last successful acknowledgement
	hasFetched bool
}

const (
	// examineTimeout limits the requests that examine the partitions of one leader.
	examineTimeout = 10 * time.Second
	// examineInterval is the time without step 1 after that has found nothing, since each takes a connection.
	examineInterval = 5 * time.Second
)

var errCutBatch = errors.New("the group's start offset lies inside an aborted batch, which the members are skipping")

func (c *cutBatch) left() int64 { return c.last - c.next + 1 }

func (p *sharePartition) forProbe() abortstall.Partition {
	return abortstall.Partition{Topic: p.topic, TopicID: p.key.topicID, Index: p.key.partition}
}

// noticeCutBatches takes step 1 if a fetch may have failed because of a cut batch, or continues step 3. The error code
// has other causes too, and comes without a message. mu is held.
func (pr *protocol) noticeCutBatches(f *flight, resp *kmsg.ShareFetchResponse) {
	if p := f.skipping; p != nil {
		p.cut.size = p.cut.left()
		p.cut.hasFetched = true
		p.cut.fetches++
		p.notBefore = pr.now().Add(backoff.After(p.cut.fetches))
		p.err = errCutBatch
		return
	}
	var failed []*sharePartition
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			if p := f.n.partitions[partitionKey{rt.TopicID, rp.Partition}]; p != nil && rp.ErrorCode == kerr.UnknownServerError.Code {
				failed = append(failed, p)
			}
		}
	}
	mayExamine := !pr.now().Before(f.n.examineAt) && !pr.isClosing()
	if len(failed) > 0 && mayExamine {
		f.n.isExamined = true
		pr.work.Go(func() { pr.examineFailed(f.n, failed) })
	}
}

// examineFailed finds the cut batches of a node's partitions, and then lets the node fetch again.
func (pr *protocol) examineFailed(n *node, failed []*sharePartition) {
	cuts, err := pr.findCutBatches(n.id, failed)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	if err != nil && !pr.isClosing() {
		pr.log.Log(pr.warnings.Level("cut batch"), "cannot check whether an aborted batch makes fetches fail", "group", pr.group, "broker", n.id, "err", err)
	}
	for p, cut := range cuts {
		p.cut = cut
		pr.log.Log(kgo.LogLevelWarn, "Kafka has failed a fetch because the group's start offset lies inside an aborted batch; skipping the batch. "+
			"The group redelivers the other records of that fetch when their locks expire",
			"group", pr.group, "topic", p.topic, "partition", p.key.partition, "first", cut.next, "last", cut.last)
	}
	if len(cuts) == 0 {
		n.examineAt = pr.now().Add(examineInterval)
	}
	n.isExamined = false
	pr.sendPending()
}

// findCutBatches may return some batches along with an error. mu is not held.
func (pr *protocol) findCutBatches(leader int32, failed []*sharePartition) (map[*sharePartition]*cutBatch, error) {
	ctx, cancel := context.WithTimeout(pr.closing, examineTimeout)
	defer cancel()
	probe, err := abortstall.Open(ctx, pr.tc, pr.group, leader)
	if err != nil {
		return nil, err
	}
	defer probe.Close()
	likely := make(map[abortstall.Partition]int64)
	for _, p := range failed {
		likely[p.forProbe()] = 0
	}
	starts, err := probe.Starts(ctx, likely)
	cuts := make(map[*sharePartition]*cutBatch)
	for _, p := range failed {
		start, ok := starts[p.forProbe()]
		if !ok {
			continue
		}
		batch, isAborted, readErr := abortstall.AbortedBatchAt(ctx, pr.tc, leader, p.forProbe(), start)
		if readErr != nil {
			err = errPartition(p.topic, p.key.partition, readErr)
		}
		if isAborted && batch.First < start {
			cuts[p] = &cutBatch{next: start, last: batch.Last, size: batch.Last - start + 1}
		}
	}
	return cuts, err
}

// skipCutBatch builds the next request of step 2 or 3. It returns nil if there is none to send now.
func (f *flight) skipCutBatch(now time.Time) *flight {
	for _, p := range f.n.partitions {
		if p.cut == nil {
			continue
		}
		if p.cut.size > 0 && f.n.session.epoch > 0 {
			return f.acknowledgeCutBatch(p)
		}
		if p.isWanted(now) && f.n.wantsRecords(now) {
			return f.fetchCutBatch(p, now)
		}
	}
	return nil
}

// fetchCutBatch makes f a ShareFetch of a partition's next batch. That has committed records if other members have locked
// the rest of the cut batch, so a fetch that follows no progress keeps the usual record limit.
func (f *flight) fetchCutBatch(p *sharePartition, now time.Time) *flight {
	f.skipping = p
	f.buildFetch(now)
	req := f.req.(*kmsg.ShareFetchRequest)
	req.ShareAcquireMode = acquireRecordLimit
	req.MinBytes = 0
	req.MaxBytes = 1 // brokers return at least one batch
	left := int32(p.cut.left())
	req.MaxRecords = min(req.MaxRecords, left)
	if p.cut.fetches == 0 && !f.strict {
		req.MaxRecords = left
	}
	return f
}

// acknowledgeCutBatch makes f a ShareAcknowledge of one range. Other acknowledgements would fail together with it.
func (f *flight) acknowledgeCutBatch(p *sharePartition) *flight {
	f.skipping = p
	rp := kmsg.NewShareAcknowledgeRequestTopicPartition()
	rp.Partition = p.key.partition
	rp.AcknowledgementBatches = append(rp.AcknowledgementBatches, ackRange{first: p.cut.next, last: p.cut.next + p.cut.size - 1}.batch())
	rt := kmsg.NewShareAcknowledgeRequestTopic()
	rt.TopicID = p.key.topicID
	rt.Partitions = append(rt.Partitions, rp)
	req := kmsg.NewPtrShareAcknowledgeRequest()
	req.GroupID = &f.n.proto.group
	req.MemberID = &f.n.proto.memberID
	req.ShareSessionEpoch = f.n.session.epoch
	req.Topics = append(req.Topics, rt)
	f.req = req
	return f
}

// cutBatchAcknowledged handles the response to acknowledgeCutBatch. mu is held.
func (p *sharePartition) cutBatchAcknowledged(resp *kmsg.ShareAcknowledgeResponse) {
	err := errOmitted
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			err = codeError(rp.ErrorCode, rp.ErrorMessage)
		}
	}
	cut := p.cut
	isNotHeld := errors.Is(err, kerr.InvalidRecordState) || errors.Is(err, kerr.InvalidRequest)
	switch {
	case err == nil: // also if another member has finished the range
		cut.next += cut.size
		cut.size = min(cut.size, cut.left())
		cut.fetches = 0
		p.notBefore = time.Time{}
		if cut.left() == 0 {
			p.cut = nil
		}
	case isNotHeld && cut.hasFetched:
		cut.size /= 2
	case isNotHeld:
		cut.size = 0
	default: // if the batch remains, the next fetch starts over
		p.cut = nil
		p.backOff(p.node.proto.now(), err)
	}
}
