package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
)

func serialAndConcurrent(t *testing.T, setups []setup, partitions int, test func(k *kit, concurrency txnloop.Opt)) {
	t.Helper()
	t.Parallel()
	for _, n := range []int{1, 8} {
		t.Run(fmt.Sprint("concurrency ", n), func(t *testing.T) {
			on(t, setups, partitions, func(k *kit) { test(k, txnloop.Concurrency(n)) })
		})
	}
}

// upload writes the next n numbers to one partition. keyOf may be nil.
func (k *kit) upload(partition int32, n int, keyOf func(int) string) {
	k.Helper()
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Partition: partition, Value: fmt.Append(nil, k.sent)}
		if keyOf != nil {
			recs[i].Key = []byte(keyOf(k.sent))
		}
		k.sent++
	}
	require.NoError(k, k.raw.ProduceSync(k.Context(), recs...).FirstErr())
}

// everyTenth gives every tenth number the same key, and the others their own.
func everyTenth(n int) string { return fmt.Sprint(n * min(1, n%10)) }

// requireIsolated checks that each of a few records in an empty partition is committed within 2 s.
func (k *kit) requireIsolated(partition int32) {
	k.Helper()
	for i := range int64(5) {
		k.upload(partition, 1, nil)
		k.pass(2 * time.Second)
		require.Equal(k, i+1, k.committed(partition))
	}
}

// percentBacklogged returns for how much of the next 5 s each partition is Backlogged. A single look would not do,
// because even a partition in trouble is fetched now and then.
func (k *kit) percentBacklogged(p *process) map[int32]int {
	percent := make(map[int32]int)
	for range 100 {
		k.pass(50 * time.Millisecond)
		for _, st := range p.Status().Partitions {
			if st.Backlogged {
				percent[st.Partition]++
			}
		}
	}
	return percent
}

func TestPartitionsInTroubleDelayNoOther(t *testing.T) {
	for name, trouble := range map[string]struct {
		keyOf func(int) string
		err   error
	}{
		"backlog": {},
		"hot key": {keyOf: func(int) string { return "hot" }},
		"failing": {err: txnloop.Retriable(errBad)},
	} {
		t.Run(name, func(t *testing.T) {
			serialAndConcurrent(t, []setup{cooperative}, 4, func(k *kit, concurrency txnloop.Opt) {
				for partition := range int32(3) {
					k.upload(partition, 2000, trouble.keyOf)
				}
				p := k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
					if r.Partition == 3 {
						return nil
					}
					k.pass(200 * time.Millisecond)
					return trouble.err
				}), concurrency, txnloop.MaxBufferedBytes(1<<20))
				p.awaitPartitions(4)
				k.requireIsolated(3)
				percent := k.percentBacklogged(p)
				require.Greater(k, min(percent[0], percent[1], percent[2]), 50, "%v", percent)
				require.Zero(k, percent[3])
			})
		})
	}
}

func TestBurstGoesBeforeBacklogs(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative}, 7, func(k *kit, concurrency txnloop.Opt) {
		for partition := range int32(6) {
			k.upload(partition, 600, nil)
		}
		k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if k.pass(time.Millisecond / 2); r.Partition < 6 {
				k.pass(200 * time.Millisecond)
			}
			return nil
		}), concurrency).awaitPartitions(7)
		k.pass(10 * time.Second)
		k.upload(6, 1500, nil)
		k.pass(3 * time.Second)
		require.EqualValues(k, 1500, k.committed(6))
	})
}

func TestSlowCallsOfAFixedCostKeepTheirBatches(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 20, func(k *kit) {
		p := k.run(k.taking(time.Second))
		p.awaitPartitions(20)
		for i := range 40 {
			k.produce(20)
			k.pass(time.Second / 2)
			require.GreaterOrEqual(k, p.Stats().Records, int64(20*(i-12)), "more than 6 s behind")
		}
	})
}

type fetchCounter struct{ records atomic.Int64 }

func (c *fetchCounter) OnFetchRecordBuffered(*kgo.Record) { c.records.Add(1) }

func TestLoopThatKeepsUpFetchesEachRecordOnce(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative}, 3, func(k *kit, concurrency txnloop.Opt) {
		var fetched fetchCounter
		k.process().run(k.consumerGroup(kgo.WithHooks(&fetched)), k.taking(time.Millisecond), concurrency, txnloop.MaxBufferedBytes(100_000))
		for range 5 {
			k.produce(300)
			k.pass(time.Second)
		}
		k.finished()
		require.EqualValues(k, k.sent, fetched.records.Load())
	})
}

func TestBacklogLeavesTheApplicationsFetchLimits(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		var client atomic.Pointer[kgo.Client]
		var total, perPartition atomic.Int32
		p := k.process()
		p.rewriteResponses(kmsg.Fetch, func(req kmsg.Request, _ kmsg.Response) {
			total.Store(req.(*kmsg.FetchRequest).MaxBytes)
			for _, topic := range req.(*kmsg.FetchRequest).Topics {
				perPartition.Store(topic.Partitions[0].PartitionMaxBytes)
			}
		})
		keepClient := kgo.OnPartitionsAssigned(func(_ context.Context, cl *kgo.Client, _ map[string][]int32) { client.Store(cl) })
		p.run(k.consumerGroup(keepClient, kgo.DisableFetchSessions()), oneByOne(k.taking(100*time.Millisecond)))
		k.pass(20 * time.Second)
		client.Load().UpdateFetchMaxBytes(3<<10, 2<<10) // below what the loop would choose
		k.upload(0, 800, nil)
		for range 6 {
			k.pass(20 * time.Second)
			require.Equal(k, []int32{3 << 10, 2 << 10}, []int32{total.Load(), perPartition.Load()})
		}
	})
}

// routing is mirror, except that the output of some numbers goes to the topic "tenant".
func (k *kit) routing(isTenant func(int) bool) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		for _, r := range recs {
			topic := k.out
			if isTenant(number(r)) {
				topic = "tenant"
			}
			tx.Produce(ctx, &kgo.Record{Topic: topic, Value: r.Value}, nil)
		}
		return nil
	}
}

func (k *kit) createTenantTopic() {
	k.Helper()
	_, err := k.admin.CreateTopic(k.Context(), 1, 1, nil, "tenant")
	require.NoError(k, err)
}

func TestMissingOutputTopicFailsOnlyItsCalls(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative}, 4, func(k *kit, concurrency txnloop.Opt) {
		k.produce(3)
		p := k.run(k.routing(oneOf(0, 1, 2)), concurrency)
		require.ErrorIs(k, p.awaitFailure("produce").Err, kerr.UnknownTopicOrPartition)
		k.requireIsolated(3)
		require.ErrorContains(k, p.Status().Err, `create the missing output topic "tenant"`)
		k.createTenantTopic()
		p.awaitRecords(k.sent)
		require.ElementsMatch(k, []int{0, 1, 2}, k.read("tenant"))
	})
}

func TestRecordForAMissingTopicCostsNoOtherCall(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative, kafkaGroup}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(20)
		var log callLog
		k.run(oneByOne(log.wrap(k.routing(oneOf(7)))), concurrency, txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second))
		k.finished(7)
		require.Len(k, slices.DeleteFunc(log.all(), func(n int) bool { return n >= 7 }), 7)
	})
}

func TestRejectedOutputDoesNotTakeEveryRetry(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		var isUp atomic.Bool
		p := k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if recs[0].Partition == 0 {
				tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: make([]byte, 2000)}, nil)
			} else if !isUp.Load() {
				return txnloop.Retriable(errBad)
			}
			return nil
		}), txnloop.ProducerOpts(kgo.ProducerBatchMaxBytes(1000)))
		k.produce(2)
		p.awaitFailure("produce")
		k.pass(10 * time.Second)
		isUp.Store(true)
		k.pass(3 * time.Second)
		require.EqualValues(k, 1, k.committed(1))
	})
}

func TestUnlimitedTopicRetriesMakeNoDeadLetter(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.produce(1)
		p := k.run(k.routing(oneOf(0)), txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second), txnloop.ProducerOpts(kgo.UnknownTopicRetries(-1)))
		p.awaitFailure("produce")
		k.requireIsolated(1)
		require.Zero(k, p.Stats().DeadLetters)
	})
}

func TestRecordForAForbiddenTopicIsADeadLetter(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative.denying("tenant", kmsg.ACLOperationWrite)}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.createTenantTopic()
		k.produce(5)
		p := k.userProcess().run(k.source(), oneByOne(k.routing(oneOf(0))), concurrency, txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(20*time.Second))
		k.finished(0)
		require.ErrorContains(k, p.awaitFailure("give up").Err, `missing WRITE ACL on topic "tenant"`)
	})
}

func TestConsumerGroupThatMayWriteNothingEndsWithTheRecord(t *testing.T) {
	on(t, []setup{cooperative.denying("out", kmsg.ACLOperationWrite)}, 1, func(k *kit) {
		k.produce(5)
		err := k.userProcess().run(k.source(), k.mirror).wait()
		require.ErrorIs(k, err, kerr.TopicAuthorizationFailed)
		require.ErrorContains(k, err, `offset 0 of partition 0`)
	})
}

func TestDeadKeyWaitsForRetryForOnce(t *testing.T) {
	const retryFor = 20 * time.Second
	serialAndConcurrent(t, []setup{cooperative}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.upload(0, 50, everyTenth)
		var log callLog
		var isDown atomic.Bool
		fails := func(n int) bool { return isDown.Load() || n%10 == 0 && n != 50 }
		p := k.run(oneByOne(log.wrap(k.failing(fails))), concurrency, txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(retryFor))
		k.pass(4 * retryFor)
		require.Equal(k, []int{0, 10, 20, 30, 40}, k.read(k.letters))
		require.Greater(k, len(slices.DeleteFunc(log.all(), func(n int) bool { return n != 40 })), 3, "each record gets several tries")

		isDown.Store(true)
		k.upload(0, 10, everyTenth)
		k.pass(3 * retryFor)
		isDown.Store(false)
		p.awaitRecords(60)
		require.EqualValues(k, 5, p.Stats().DeadLetters, "an outage makes none")

		k.upload(0, 10, everyTenth)
		k.pass(retryFor - time.Second)
		require.EqualValues(k, 5, p.Stats().DeadLetters, "the key has succeeded, so its clock starts again")
	})
}

func TestShortPartialOutageAfterADeadLetterMakesNoOther(t *testing.T) {
	for _, c := range []struct{ after, lasts time.Duration }{{time.Second, 2 * time.Second}, {time.Minute, 10 * time.Second}} {
		t.Run(fmt.Sprint("after ", c.after), func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				var isDown atomic.Bool
				p := k.run(k.failing(func(n int) bool { return n == 0 || n%10 == 0 && isDown.Load() }),
					txnloop.Concurrency(8), txnloop.DeadLetters(k.letters), txnloop.RetryFor(20*time.Second))
				k.upload(0, 10, everyTenth)
				p.awaitRecords(10)
				k.pass(c.after)
				isDown.Store(true)
				for range 50 {
					k.upload(0, 1, everyTenth)
					k.pass(c.lasts / 50)
				}
				isDown.Store(false)
				k.finished(0)
			})
		})
	}
}
