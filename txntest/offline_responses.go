package txntest

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// showOutages changes kfake's response so that offline partitions have no leader, and lost markers do
// not exist.
func (c *conn) showOutages(req kmsg.Request, resp kmsg.Response) {
	cl := c.cluster
	switch resp := resp.(type) {
	case *kmsg.MetadataResponse:
		cl.showReplicas(resp)
		cl.offline.hideLeaders(resp)
	case *kmsg.FetchResponse:
		c.hideFromFetch(req.(*kmsg.FetchRequest), resp)
	case *kmsg.ListOffsetsResponse:
		for _, rt := range resp.Topics {
			for i := range rt.Partitions {
				if rp := &rt.Partitions[i]; req.(*kmsg.ListOffsetsRequest).IsolationLevel == 1 {
					rp.Offset = min(rp.Offset, cl.offline.stableOffset(tp{rt.Topic, rp.Partition}))
				}
			}
		}
	case *kmsg.DescribeProducersResponse:
		for _, rt := range resp.Topics {
			for i := range rt.Partitions {
				if rt.Topic != offsetsTopic { // offsetsLog never gets a lost marker
					cl.offline.addProducers(rt.Topic, &rt.Partitions[i])
				}
			}
		}
	case *kmsg.DescribeShareGroupOffsetsResponse:
		cl.offline.hideStartOffsets(resp)
	case *kmsg.OffsetFetchResponse:
		if req := req.(*kmsg.OffsetFetchRequest); req.RequireStable {
			cl.markUnstable(req.Group, resp, cl.offline.hasLostMarker)
		}
	case *kmsg.WriteTxnMarkersResponse:
		for i, m := range resp.Markers {
			for _, rt := range m.Topics {
				for _, rp := range rt.Partitions {
					if rp.ErrorCode == 0 && rt.Topic != offsetsTopic { // see writeOffsetsMarker
						cl.decide(tp{rt.Topic, rp.Partition}, m.ProducerID, marker{Commit: req.(*kmsg.WriteTxnMarkersRequest).Markers[i].Committed, At: time.Now()})
					}
				}
			}
		}
	}
}

func (o *offline) hideLeaders(resp *kmsg.MetadataResponse) {
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			if rp := &rt.Partitions[i]; rt.Topic != nil && o.isDown(tp{*rt.Topic, rp.Partition}) {
				rp.Leader, rp.ErrorCode = -1, kerr.LeaderNotAvailable.Code
			}
		}
	}
}

// hideStartOffsets fails the offline partitions, whose leader the coordinator needs to compute the lag.
func (o *offline) hideStartOffsets(resp *kmsg.DescribeShareGroupOffsetsResponse) {
	for _, g := range resp.Groups {
		for _, rt := range g.Topics {
			for i := range rt.Partitions {
				if rp := &rt.Partitions[i]; o.isDown(tp{rt.Topic, rp.Partition}) {
					rp.ErrorCode, rp.StartOffset, rp.Lag = kerr.LeaderNotAvailable.Code, 0, -1
				}
			}
		}
	}
}

// stableOffset returns the first offset of the transactions that stay open in a partition.
func (o *offline) stableOffset(key tp) int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	stable := int64(math.MaxInt64)
	for _, m := range o.openLost(key, -1) {
		stable = min(stable, m.producer.CurrentTxnStartOffset)
	}
	return stable
}

// addProducers shows the transactions that stay open. If their producer has written again, the
// partition has its later epoch and the earlier first offset.
func (o *offline) addProducers(topic string, rp *kmsg.DescribeProducersResponseTopicPartition) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, m := range slices.Backward(o.openLost(tp{topic, rp.Partition}, -1)) {
		switch i := slices.IndexFunc(rp.ActiveProducers, func(p activeProducer) bool {
			return p.ProducerID == m.producer.ProducerID
		}); {
		case rp.ErrorCode != 0:
		case i < 0:
			rp.ActiveProducers = append(rp.ActiveProducers, m.producer)
		case rp.ActiveProducers[i].CurrentTxnStartOffset < 0:
			rp.ActiveProducers[i] = m.producer
		default:
			rp.ActiveProducers[i].CurrentTxnStartOffset = m.producer.CurrentTxnStartOffset
		}
	}
}

// hasLostMarker reports whether an offset is pending because its marker was lost.
func (o *offline) hasLostMarker(offset groupOffset) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.ContainsFunc(o.openLost(groupKey(offset.group), -1), func(m *lostMarker) bool {
		_, pending := m.pending[offset]
		return pending
	})
}

// hasEverLostMarker reports whether a partition has lost a marker, even one that is decided by now.
func (o *offline) hasEverLostMarker(key tp) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.ContainsFunc(o.lost, func(m *lostMarker) bool { return m.tp == key })
}

// markUnstable fails the offsets in a response that are pending. group is that of a request before v8.
func (c *Cluster) markUnstable(group string, resp *kmsg.OffsetFetchResponse, isPending func(groupOffset) bool) {
	mark := func(o groupOffset, code *int16, offset *int64) {
		if *code == 0 && isPending(o) {
			*code, *offset = kerr.UnstableOffsetCommit.Code, -1
		}
	}
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			mark(groupOffset{group, rt.Topic, rp.Partition}, &rp.ErrorCode, &rp.Offset)
		}
	}
	for _, g := range resp.Groups {
		for _, rt := range g.Topics {
			for i := range rt.Partitions {
				rp := &rt.Partitions[i]
				mark(groupOffset{g.Group, c.nameOf(rt.Topic, rt.TopicID), rp.Partition}, &rp.ErrorCode, &rp.Offset)
			}
		}
	}
}

// blockedFetchDelay delays a Fetch whose records were all withheld. The client fetches again
// immediately, so in a testing/synctest bubble the clock would never advance.
const blockedFetchDelay = 100 * time.Millisecond

func (c *conn) hideFromFetch(req *kmsg.FetchRequest, resp *kmsg.FetchResponse) {
	had, has := false, false
	for _, rt := range resp.Topics {
		name := c.cluster.nameOf(rt.Topic, rt.TopicID)
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			had = had || len(rp.RecordBatches) > 0
			c.cluster.offline.hideMarkers(tp{name, rp.Partition}, rp, req.IsolationLevel == 1)
			has = has || len(rp.RecordBatches) > 0
		}
	}
	if had && !has {
		select {
		case <-time.After(blockedFetchDelay):
		case <-c.connected.Done():
		}
	}
}

// hideMarkers gives each lost marker to a producer that does not exist, which keeps the offsets
// contiguous. A read_committed consumer gets only the batches before the first transaction that stays open,
// and a corrected list of aborted transactions.
//
// hideMarkers also gives each late batch its producer back. A late batch is one that a transaction has written after
// its marker was lost, and kfake stores it without a producer: see offline_late.go.
func (o *offline) hideMarkers(key tp, rp *kmsg.FetchResponseTopicPartition, readCommitted bool) {
	stable := o.stableOffset(key)
	rp.LastStableOffset = min(rp.LastStableOffset, stable)
	o.mu.Lock()
	defer o.mu.Unlock()
	lost := slices.DeleteFunc(slices.Clone(o.lost), func(m *lostMarker) bool { return m.tp != key })
	first := int64(-1)
	for at := 0; len(rp.RecordBatches)-at >= batchHead; {
		batch := rp.RecordBatches[at:]
		offset, size := int64(binary.BigEndian.Uint64(batch)), 12+int(binary.BigEndian.Uint32(batch[8:]))
		if size > len(batch) || readCommitted && offset >= stable {
			rp.RecordBatches = rp.RecordBatches[:at]
			break
		}
		if at == 0 {
			first = offset
		}
		producerID, isControl := int64(binary.BigEndian.Uint64(batch[batchProducer:])), batch[batchAttrs+1]&0x20 != 0
		if isControl && slices.ContainsFunc(lost, func(m *lostMarker) bool { return m.hides(producerID, offset) }) {
			binary.BigEndian.PutUint64(batch[batchProducer:], math.MaxInt64)
			binary.BigEndian.PutUint32(batch[batchCRC:], batchSum(batch[:size]))
		}
		for _, m := range lost {
			m.restoreLateBatch(offset, batch[:size])
		}
		at += size
	}
	correctAborted(rp, lost, readCommitted, first)
}

// correctAborted lists the transactions with lost markers by the outcome that they have got. first is the offset of
// the response's first batch, or -1.
func correctAborted(rp *kmsg.FetchResponseTopicPartition, lost []*lostMarker, readCommitted bool, first int64) {
	for _, m := range slices.Backward(lost) { // so that the earliest of several with one marker remains
		aborted := abortedTxn{ProducerID: m.producer.ProducerID, FirstOffset: m.producer.CurrentTxnStartOffset}
		isAborted := m.decidedAt >= 0 && !m.decider.Commit
		isListed := readCommitted && isAborted && first >= 0 && first <= m.lastOffset()
		rp.AbortedTransactions = slices.DeleteFunc(rp.AbortedTransactions, func(a abortedTxn) bool {
			sharesAbort := isListed && a.FirstOffset > aborted.FirstOffset && a.FirstOffset < m.decidedAt
			return a.ProducerID == aborted.ProducerID && (a.FirstOffset == aborted.FirstOffset || sharesAbort)
		})
		if isListed {
			rp.AbortedTransactions = append(rp.AbortedTransactions, aborted)
		}
	}
	slices.SortStableFunc(rp.AbortedTransactions, func(a, b abortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
}

// hides reports whether a marker is m.
func (m *lostMarker) hides(producerID, offset int64) bool {
	return producerID == m.producer.ProducerID && offset == m.offset
}
