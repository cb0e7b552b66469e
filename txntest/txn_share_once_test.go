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

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// worker copies records of a share group in transactions.
type worker struct {
	rng *rand.Rand
	s   *sharer
	r   *raw
	o   owner
	v   int16
	// sequence counts what the identity has produced.
	sequence int32
}

// step copies a fetch of records in a transaction, or fails in one of many ways.
func (w *worker) step(t *testing.T) {
	t.Helper()
	resp := w.s.tryFetch(w.s.next, func(req *kmsg.ShareFetchRequest) {
		req.MaxRecords, req.ShareAcquireMode, req.MaxWaitMillis = int32(1+w.rng.IntN(20)), 1, 50
	})
	if resp.ErrorCode == sessionNotFound {
		w.s.next = 0
		return
	}
	require.Zero(t, resp.ErrorCode)
	w.s.next++
	all := acquired(resp)
	if len(all) == 0 {
		return
	}
	if w.rng.IntN(10) == 0 {
		w.drop() // while holding records, so staging will fail
	}
	var topics []kmsg.ShareAcknowledgeRequestTopic
	for _, g := range all {
		for offset := g.first; offset <= g.last; offset++ {
			if !w.write(t, fmt.Sprintf("%d/%d", g.partition, offset)) {
				w.end(t, false)
				return
			}
		}
		topics = append(topics, w.s.acksOf(g.partition, ack{g.first, g.last, []int8{accept}}))
	}
	topics = merged(topics)
	code := codes(w.s.stage(w.r, w.o, topics...))
	commit := code == "0: [0]" || code == "0: [0 0]"
	if commit && w.rng.IntN(4) == 0 {
		again := codes(w.s.stage(w.r, w.o, topics...))
		require.Contains(t, []string{code, topLevelError(kerr.ProducerFenced)}, again, "a duplicate")
		commit = again == code // else the transaction has timed out
	}
	switch w.rng.IntN(10) {
	case 0:
		commit = false
	case 1:
		w.drop() // what is pending stays
	}
	w.end(t, commit)
}

// write produces a copy. It returns false if the transaction has timed out.
func (w *worker) write(t *testing.T, value string) bool {
	t.Helper()
	code := kerr.ConcurrentTransactions.Code
	for code == kerr.ConcurrentTransactions.Code { // markers are being written
		if w.v >= 5 {
			code = w.r.produce(w.o, w.sequence, value, 12)
		} else if code = w.r.add(w.o); code == 0 {
			code = w.r.produce(w.o, w.sequence, value, 11)
		}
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

func (w *worker) drop() {
	w.s.reconnect()
	w.s.next = 0
}

func (w *worker) end(t *testing.T, commit bool) {
	t.Helper()
	code, next := w.r.endTxnUntilDone(w.o, commit, w.v)
	switch {
	case code == 0 && w.v >= 5:
		w.o, w.sequence = next, 0
	case code == 0:
	default: // the transaction timed out
		require.Contains(t, []int16{kerr.InvalidTxnState.Code, kerr.ProducerFenced.Code}, code)
		w.o, w.sequence = w.r.init(), 0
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
			all, finish := context.WithCancel(ctx)
			var wg sync.WaitGroup
			defer wg.Wait() // a worker that fails after the test has ended would panic
			defer finish()
			team := make([]*worker, workers)
			for i := range team {
				w := &worker{rng: rng, s: shareOn(t, c.Opts(), 0, "g", "t"), r: rawOn(t, c.Opts(), 0, fmt.Sprint("w", i), "out"), v: 5}
				if version < 2 {
					w.v = 4
				}
				w.o = w.r.init()
				w.s.parts = []int32{0, 1}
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
				w.s.epoch = w.s.heartbeat(w.s.epoch).MemberEpoch // all have joined
				member := *w.s
				wg.Go(func() {
					for all.Err() == nil {
						w.step(t)
						select {
						case stepped <- struct{}{}:
						case <-all.Done():
						}
					}
				})
				wg.Go(func() { // its heartbeats
					for all.Err() == nil {
						req := kmsg.NewPtrShareGroupHeartbeatRequest()
						req.GroupID, req.MemberID, req.MemberEpoch = member.group, member.member, member.epoch
						_, err := req.RequestWith(ctx, w.r.cl)
						fine(t, err)
						select {
						case <-all.Done():
						case <-time.After(200 * time.Millisecond):
						}
					}
				})
			}
			wg.Go(func() { // locks and transactions run out, as often on a slow machine
				for all.Err() == nil {
					for range rng.IntN(workers) {
						select {
						case <-stepped:
						case <-all.Done():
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
