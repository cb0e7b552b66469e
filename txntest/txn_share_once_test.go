package txntest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// worker copies records of a share group in transactions.
type worker struct {
	rng      *rand.Rand
	member   *sharer // fetches and acknowledges the input
	producer *raw    // writes the copies and ends the transactions
	identity owner   // the current producer ID and epoch
	isTV2    bool
	// sequence counts what the identity has produced.
	sequence int32
}

// step copies a fetch of records in a transaction, or fails in one of many ways.
func (w *worker) step(t *testing.T) {
	t.Helper()
	resp := w.member.tryFetch(w.member.next, func(req *kmsg.ShareFetchRequest) {
		req.MaxRecords = int32(1 + w.rng.IntN(20))
		req.ShareAcquireMode = 1 // MaxRecords is a strict limit
		req.MaxWaitMillis = 50
	})
	if resp.ErrorCode == kerr.ShareSessionNotFound.Code {
		w.member.next = 0
		return
	}
	require.Zero(t, resp.ErrorCode)
	w.member.next++
	spans := acquired(resp)
	if len(spans) == 0 {
		return
	}
	if w.rng.IntN(10) == 0 {
		w.reconnect() // while holding records, so staging will fail
	}
	var topics []kmsg.ShareAcknowledgeRequestTopic
	for _, span := range spans {
		for offset := span.first; offset <= span.last; offset++ {
			if !w.write(t, fmt.Sprintf("%d/%d", span.partition, offset)) {
				w.end(t, false)
				return
			}
		}
		topics = append(topics, w.member.acksOf(span.partition, ack{span.first, span.last, []int8{accept}}))
	}
	topics = merged(topics)
	staging := w.member.stage(w.producer, w.identity, topics...)
	commit := isStaged(staging)
	if commit && w.rng.IntN(4) == 0 {
		duplicate := w.member.stage(w.producer, w.identity, topics...)
		require.Contains(t, []string{codes(staging), topLevelError(kerr.ProducerFenced)}, codes(duplicate), "a duplicate")
		commit = isStaged(duplicate) // otherwise the transaction has timed out
	}
	switch w.rng.IntN(10) {
	case 0:
		commit = false
	case 1:
		w.reconnect() // the staged acknowledgements stay in the transaction
	}
	w.end(t, commit)
}

// isStaged reports whether every partition has accepted its acknowledgements.
func isStaged(resp *wire.TxnShareAcknowledgeResponse) bool {
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 {
				return false
			}
		}
	}
	return resp.ErrorCode == 0 && len(resp.Topics) > 0
}

// write produces a copy. It returns false if the transaction has timed out.
func (w *worker) write(t *testing.T, value string) bool {
	t.Helper()
	code := kerr.ConcurrentTransactions.Code
	for code == kerr.ConcurrentTransactions.Code { // markers are being written
		code = w.produceOnce(value)
	}
	if code == 0 {
		w.sequence++
		return true
	}
	require.Contains(t, []int16{
		kerr.ProducerFenced.Code, kerr.InvalidProducerEpoch.Code, kerr.TransactionAbortable.Code, kerr.OutOfOrderSequenceNumber.Code,
	}, code)
	return false
}

// produceOnce adds the output partition to the transaction and writes a value. It returns the error code.
func (w *worker) produceOnce(value string) int16 {
	const firstWithTV2 = 12 // this version of Produce adds the partition itself
	if w.isTV2 {
		return w.producer.produce(w.identity, w.sequence, value, firstWithTV2)
	}
	if code := w.producer.add(w.identity); code != 0 {
		return code
	}
	return w.producer.produce(w.identity, w.sequence, value, firstWithTV2-1)
}

// merged returns topics with one entry for each partition.
func merged(topics []kmsg.ShareAcknowledgeRequestTopic) (out []kmsg.ShareAcknowledgeRequestTopic) {
	at := make(map[int32]int)
	for _, topic := range topics {
		p := topic.Partitions[0]
		i, ok := at[p.Partition]
		if !ok {
			at[p.Partition] = len(out)
			out = append(out, topic)
			continue
		}
		into := &out[i].Partitions[0]
		into.AcknowledgementBatches = append(into.AcknowledgementBatches, p.AcknowledgementBatches...)
	}
	return out
}

// reconnect breaks the connection, and with it the share session.
func (w *worker) reconnect() {
	w.member.reconnect()
	w.member.next = 0
}

func (w *worker) end(t *testing.T, commit bool) {
	t.Helper()
	endTxnVersion := int16(4)
	if w.isTV2 {
		endTxnVersion = 5
	}
	code, next := w.producer.endTxnUntilDone(w.identity, commit, endTxnVersion)
	switch {
	case code == 0 && w.isTV2: // each transaction bumps the epoch
		w.identity = next
		w.sequence = 0
	case code == 0: // the epoch and the sequence numbers carry over
	default: // the transaction timed out
		require.Contains(t, []int16{kerr.InvalidTxnState.Code, kerr.ProducerFenced.Code}, code)
		w.identity = w.producer.init()
		w.sequence = 0
	}
}

// With LocksHeld each record is in exactly one committed transaction, even if members
// disconnect and locks expire.
func TestHeldLocksGiveExactlyOnce(t *testing.T) {
	for _, version := range []int16{0, 2} {
		t.Run(fmt.Sprintf("transaction.version %d", version), func(t *testing.T) {
			const records, workers = 1000, 4
			rng := testkit.Rand(t)
			c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(2, "t"), txntest.SeedTopics(1, "out"),
				txntest.KIP1289(txntest.LocksHeld), txntest.TransactionVersion(version), fastHeartbeats(), manyDeliveries())
			groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "30000"})
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			running, finish := context.WithCancel(ctx)
			var wg sync.WaitGroup
			defer wg.Wait() // a worker that fails after the test has ended would panic
			defer finish()
			team := make([]*worker, workers)
			for i := range team {
				w := &worker{
					rng:      rng,
					member:   shareOn(t, c.Opts(), 0, "g", "t"),
					producer: rawOn(t, c.Opts(), 0, fmt.Sprint("w", i), "out"),
					isTV2:    version == 2,
				}
				w.identity = w.producer.init()
				w.member.parts = []int32{0, 1}
				team[i] = w
			}
			for _, p := range []int32{0, 1} {
				cl := kgoClient(t, c, kgo.RecordPartitioner(kgo.ManualPartitioner()))
				for i := range records / 2 {
					cl.Produce(ctx, &kgo.Record{Topic: "t", Partition: p, Value: fmt.Append(nil, i)}, func(_ *kgo.Record, err error) { fine(t, err) })
				}
				require.NoError(t, cl.Flush(ctx))
			}
			stepped := make(chan struct{})
			for _, w := range team {
				w.member.epoch = w.member.heartbeat(w.member.epoch).MemberEpoch // all have joined
				member := *w.member
				wg.Go(func() {
					for running.Err() == nil {
						w.step(t)
						select {
						case stepped <- struct{}{}:
						case <-running.Done():
						}
					}
				})
				wg.Go(func() { // its heartbeats
					for running.Err() == nil {
						req := kmsg.NewPtrShareGroupHeartbeatRequest()
						req.GroupID, req.MemberID, req.MemberEpoch = member.group, member.member, member.epoch
						_, err := req.RequestWith(ctx, w.producer.cl)
						fine(t, err)
						select {
						case <-running.Done():
						case <-time.After(200 * time.Millisecond):
						}
					}
				})
			}
			wg.Go(func() { // locks and transactions run out, as often on a slow machine
				for running.Err() == nil {
					for range rng.IntN(workers) {
						select {
						case <-stepped:
						case <-running.Done():
						}
					}
					c.Advance(time.Duration(rng.IntN(31)) * time.Second)
				}
			})
			copies := func() []string {
				rs, err := c.ReadCommitted(ctx, "out")
				require.NoError(t, err)
				return valuesOf(rs)
			}
			require.Eventually(t, func() bool { return len(copies()) >= records }, 4*time.Minute, 100*time.Millisecond, "not everything is copied")
			finish()
			wg.Wait()
			count := make(map[string]int)
			for _, v := range copies() {
				count[v]++
			}
			require.Len(t, count, records)
			for v, n := range count {
				require.Equal(t, 1, n, "record %s", v)
			}
		})
	}
}
