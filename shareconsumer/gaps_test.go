package shareconsumer_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// The markers of transactions take offsets without a record, and so do aborted records
// with read_committed. The consumer acknowledges them as gaps, so that the group gets
// past them.
func TestMarkersAreGaps(t *testing.T) {
	t.Parallel()
	for isolation, want := range map[string][]string{
		"read_committed":   {"a", "d", "e"},
		"read_uncommitted": {"a", "b", "c", "d", "e"},
	} {
		t.Run(isolation, func(t *testing.T) {
			each(t, func(k *kit) {
				k.config("share.isolation.level", isolation)
				k.transaction(kgo.TryCommit, "a")      // 0, marker 1
				k.transaction(kgo.TryAbort, "b", "c")  // 2, 3, marker 4
				k.transaction(kgo.TryCommit, "d", "e") // 5, 6, marker 7
				sent := k.acksSent()
				c := k.consumer()
				recs := k.poll(c, len(want))
				require.Len(k, values(recs), len(want))
				for _, v := range want {
					require.Contains(k, values(recs), v)
				}
				c.MarkAcks(kgo.AckAccept, recs...)
				k.flush(c)
				fetches, acks := k.rest(c, 1200*time.Millisecond)
				require.Less(k, fetches+acks, 12, "no spin")
				k.beginsAt(c, 8)
				for _, marker := range []int64{1, 4, 7} {
					require.Contains(k, sent(), marker)
					require.Zero(k, sent()[marker], "a gap")
				}
				require.NoError(k, c.Close(k.Ctx()))
				k.nothing(k.consumer(), 700*time.Millisecond)
			})
		})
	}
}

// A fetch acquires only offsets without a record. The next fetch acknowledges them, and
// the consumer pauses between its fetches.
func TestFetchOfGapsOnly(t *testing.T) {
	each(t, func(k *kit) {
		k.config("share.isolation.level", "read_committed")
		for range 3 {
			k.transaction(kgo.TryAbort, "aborted", "aborted too")
		}
		var mu sync.Mutex
		acquired, gaps, others := 0, 0, 0
		k.onFetch(func(req *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
			mu.Lock()
			defer mu.Unlock()
			for _, rt := range req.Topics {
				for _, rp := range rt.Partitions {
					for _, b := range rp.AcknowledgementBatches {
						if !slices.Equal(b.AcknowledgeTypes, []int8{0}) {
							others++
						}
						gaps += int(b.LastOffset - b.FirstOffset + 1)
					}
				}
			}
			for _, rt := range resp.Topics {
				for _, rp := range rt.Partitions {
					if rp.AcknowledgeErrorCode != 0 {
						others++
					}
					for _, a := range rp.AcquiredRecords {
						acquired += int(a.LastOffset - a.FirstOffset + 1)
					}
				}
			}
		})
		c := k.consumer()
		count := func() (a, g int) {
			mu.Lock()
			defer mu.Unlock()
			return acquired, gaps
		}
		began := time.Now()
		for a, g := count(); a < 3 || g < a; a, g = count() { // the markers at least
			require.Less(k, time.Since(began), 20*time.Second, "%d offsets acquired, %d acknowledged", a, g)
			k.idle(c, 300*time.Millisecond)
		}
		fetches, _ := k.rest(c, 1200*time.Millisecond)
		require.Less(k, fetches, 10, "no spin")
		mu.Lock()
		require.Equal(k, acquired, gaps, "each was acknowledged, once")
		require.Zero(k, others, "as a gap, and taken")
		mu.Unlock()
		k.beginsAt(c, 9)
	})
}

// A compacted topic lacks records within its batches, and whole batches. The consumer
// acknowledges their offsets as gaps.
func TestCompactedOffsetsAreGaps(t *testing.T) {
	t.Parallel()
	const keys, rounds = 5, 20
	for _, b := range backends[:2] {
		t.Run(b.Name, func(t *testing.T) {
			const every = "log.cleaner.backoff.ms"
			onOwn(t, b, every+"=200", func(k *kit) {
				k.Topic += "-compacted"
				config := make(map[string]*string)
				for name, value := range map[string]string{
					"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01", "min.compaction.lag.ms": "0",
				} {
					config[name] = &value
				}
				testkit.CreateTopic(k, k.raw, k.Topic, 1, -1, config)

				end := int64(0)
				write := func(r *kgo.Record) {
					r.Topic = k.Topic
					require.NoError(k, k.raw.ProduceSync(k.Ctx(), r).FirstErr())
					end = r.Offset + 1
				}
				write(&kgo.Record{Key: []byte("first"), Value: []byte("first")})
				for i := range keys * rounds {
					write(&kgo.Record{Key: fmt.Append(nil, "k", i%keys), Value: fmt.Append(nil, i)})
				}
				left := make(map[int64]bool)
				require.Eventually(k, func() bool { // what is written makes the segment before it one to be cleaned
					write(&kgo.Record{Key: []byte("last"), Value: []byte("last")})
					left = k.offsets(k.Topic)
					return len(left) < keys*rounds/2
				}, 30*time.Second, 150*time.Millisecond, "the log is compacted")
				// The first fetch acquires ten offsets. Kafka sends only the first record's batch, since the others have none.
				c := k.consumer(shareconsumer.MaxRecords(10))
				got := make(map[int64]int)
				for ctx := k.Ctx(); got[end-1] == 0; {
					b, err := c.Poll(ctx, 10)
					require.NoError(k, err)
					require.Empty(k, b.Errs)
					for _, r := range b.Records {
						got[r.Offset]++
						require.Equal(k, 1, got[r.Offset])
						r.Ack(kgo.AckAccept)
					}
				}
				k.flush(c)
				require.Less(k, int64(len(got)), end, "there are holes")
				fetches, _ := k.rest(c, 700*time.Millisecond)
				require.Less(k, fetches, 10, "no spin")
				before := end
				write(&kgo.Record{Key: []byte("behind"), Value: []byte("behind")})
				k.poll(c, 1)[0].Ack(kgo.AckAccept)
				k.flush(c)
				require.Eventually(k, func() bool { return k.startOffsets(k.Topic)[0] >= before }, 30*time.Second, 20*time.Millisecond, "no hole is left")
			}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{every: "100"})))
		})
	}
}

// A gap came together with records that no Poll takes. It is acknowledged before its lock
// ends.
func TestGapsAreAcknowledgedWithoutAPoll(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "2000")
		sent := k.acksSent()
		k.transaction(kgo.TryCommit, "a", "b") // 0, 1, marker 2
		c := k.consumer(shareconsumer.MaxRecords(500))
		r := k.poll(c, 1)[0]
		require.Eventually(k, func() bool { _, ok := sent()[2]; return ok }, time.Until(r.AcquisitionDeadline()), 5*time.Millisecond, "the marker is acknowledged")
		require.Equal(k, map[int64]int8{2: 0}, sent())
	})
}

// offsets are those at which a topic's only partition has records now.
func (k *kit) offsets(topic string) map[int64]bool {
	k.Helper()
	ends, err := kadm.NewClient(k.raw).ListEndOffsets(k.Ctx(), topic)
	require.NoError(k, err)
	end, _ := ends.Lookup(topic, 0)
	cl := k.Kgo(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}))
	defer cl.Close()
	all := make(map[int64]bool)
	for ctx := k.Ctx(); !all[end.Offset-1] && ctx.Err() == nil; { // a log's last record stays
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { all[r.Offset] = true })
	}
	return all
}
