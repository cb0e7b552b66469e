package publisher_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestConcurrentCallsAreCommittedOnceAtTheReportedOffsets(t *testing.T) {
	for _, backend := range testkit.Backends {
		t.Run(backend.Name, func(t *testing.T) {
			k := backend.Start(t, partitions)
			ctx := k.Ctx()
			pub, err := publisher.New(k.Client(), kafkatest.UniqueID(t), publisher.ProducerOpts(kgo.DefaultProduceTopic(k.Topic)))
			require.NoError(t, err)
			defer pub.Close(ctx)
			require.NoError(t, pub.Initialize(ctx))
			rejected := rejectedRecord(k)

			published := make([]*kgo.Record, 400)
			for i := range published {
				published[i] = kgo.KeyStringRecord(strconv.Itoa(i), strconv.Itoa(i))
			}
			var callers errgroup.Group
			for own := range slices.Chunk(published, 4) {
				callers.Go(func() error { return errors.Join(pub.Publish(ctx, own[:2]...), pub.Publish(ctx, own[2:]...)) })
			}
			requireNotCommitted(t, pub.Publish(ctx, kgo.StringRecord("beside a rejected record"), rejected), kerr.MessageTooLarge)
			require.NoError(t, callers.Wait())
			require.NoError(t, pub.Close(ctx))
			require.ElementsMatch(t, positions(published), positions(k.Committed()))
		})
	}
}

func positions(records []*kgo.Record) (all []string) {
	for _, r := range records {
		all = append(all, fmt.Sprintf("%s: %s/%d at %d, %d", r.Value, r.Topic, r.Partition, r.Offset, r.Timestamp.UnixMilli()))
	}
	return all
}

func TestQueuedCallsShareOneTransaction(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		before := k.Requests(kmsg.EndTxn)
		var calls []<-chan result
		var values []string
		k.inOneGroup(pub, func() { calls, values = k.startMany(pub, 0, 100) })
		k.requireSuccess(calls...)
		require.Equal(k, 4+1, k.Requests(kmsg.EndTxn)-before)
		k.requireCommitted(values...)
		require.Empty(k, k.log.Lines(""))
	})
}

func TestGroupsAreLimitedInSize(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		before := k.Requests(kmsg.EndTxn)
		var calls []<-chan result
		k.inOneGroup(pub, func() {
			for _, kib := range []int{200, 200, 200, 600, 1} {
				calls = append(calls, start(k.Ctx(), pub, record(0, strings.Repeat("x", kib<<10))))
			}
		})
		k.requireSuccess(calls...)
		require.Equal(k, 4+4, k.Requests(kmsg.EndTxn)-before, "only the first two calls fit in one group")
	})
}

func TestLoneCallWaitsForNothing(t *testing.T) {
	for name, opt := range map[string]kgo.ProducerOpt{"linger": kgo.ProducerLinger(time.Minute), "manual flushing": kgo.ManualFlushing()} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisher(opt, kgo.MaxBufferedRecords(2), kgo.MaxBufferedBytes(2))
				exceedsBuffer := start(k.Ctx(), pub, record(0, "a"), record(0, "b"), record(0, "c"))
				require.Zero(k, k.requireSuccess(exceedsBuffer))
				k.requireCommitted("a", "b", "c")
			})
		})
	}
}

func TestCallThatCannotBeWrittenJoinsNoTransaction(t *testing.T) {
	for text, bad := range map[string]*kgo.Record{
		"records[1] is nil":                            nil,
		"records[1]: the record has no topic":          {},
		"name has 250 bytes":                           {Topic: strings.Repeat("x", 250)},
		"ProducerBatchMaxBytes":                        record(0, strings.Repeat("x", 1<<20)),
		"MaxBufferedBytes":                             record(0, strings.Repeat("x", 3<<20)),
		`topic "missing": UNKNOWN_TOPIC`:               {Topic: "missing"},
		"returned 9, which is not one of 4 partitions": record(9, ""),
	} {
		t.Run(text, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisher(kgo.MaxBufferedBytes(2 << 20))
				before := k.Requests(kmsg.Produce)
				err := pub.Publish(k.Ctx(), record(0, "good"), bad)
				require.ErrorContains(k, err, text)
				require.True(k, txnsession.IsNotCommitted(err))
				require.True(k, txnsession.NeverSent(err))
				mayBeAdded := errors.Is(err, kerr.UnknownTopicOrPartition)
				require.Equal(k, !mayBeAdded, errors.Is(err, publisher.ErrRejected))
				require.False(k, txnsession.IsFatal(err))
				require.Equal(k, before, k.Requests(kmsg.Produce))
			})
		})
	}
}

func TestCallWaitsForATopicOrPartitionThatIsBeingCreated(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		call := start(k.Ctx(), pub, &kgo.Record{Topic: "new"}, record(partitions, "added"))
		time.Sleep(500 * time.Millisecond) // the bubble's clock
		admin := kadm.NewClient(k.Kgo())
		_, err := admin.CreatePartitions(k.Ctx(), 1, "t")
		require.NoError(k, err)
		_, err = admin.CreateTopic(k.Ctx(), 1, -1, nil, "new")
		require.NoError(k, err)
		k.requireSuccess(call)
		k.requireCommitted("added")
	})
}

func TestCallLooksUpItsTopicsTogether(t *testing.T) {
	topics := make([]string, 30)
	records := make([]*kgo.Record, len(topics))
	for i := range topics {
		topics[i] = fmt.Sprint("topic-", i)
		records[i] = &kgo.Record{Topic: topics[i]}
	}
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		const roundTrip = 30 * time.Millisecond
		k.delay(kmsg.Metadata, roundTrip)
		require.LessOrEqual(k, k.requireSuccess(start(k.Ctx(), pub, records...)), 4*roundTrip)
	}, txntest.SeedTopics(1, topics...))
}

func TestRejectedRecordAndPanicFailOnlyTheirOwnCalls(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		bad := rejectedRecord(k.Kit)
		k.cacheMetadata(bad.Topic)
		var rejected, panics <-chan result
		var calls []<-chan result
		var values []string
		k.inOneGroup(pub, func() {
			rejected = start(k.Ctx(), pub, record(0, "beside a rejected record"), bad)
			calls, values = k.startMany(pub, 0, 20)
			panics = start(k.Ctx(), pub, record(0, "beside a panic"), record(0, "panic"))
		})
		k.requireSuccess(calls...)
		require.Equal(k, "the hook", (<-panics).panicked)
		require.Len(k, k.log.Lines("OnProduceRecordBuffered"), 1, "the log has the panic's stack")
		err := (<-rejected).err
		requireNotCommitted(k, err, kerr.MessageTooLarge)
		require.False(k, txnsession.NeverSent(err))
		require.False(k, txnsession.IsFatal(err))
		k.requireCommitted(values...)
	})
}

// repeatedSuccesses counts the calls that the publisher has written more than once, and that have succeeded.
type repeatedSuccesses struct{ atomic.Int32 }

func (r *repeatedSuccesses) OnPublisherCall(c publisher.Call) {
	if c.Err == nil && c.Attempts > 1 {
		r.Add(1)
	}
}

// docs/reference/publisher.md advises both precautions.
func TestRejectedRecordsAreKeptFromHealthyCalls(t *testing.T) {
	uncompressed := publisher.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))
	for name, c := range map[string]struct {
		limit           int32
		hasOwnPublisher bool
		repeatsHealthy  bool
	}{
		"no precaution":                  {limit: 1 << 20, repeatsHealthy: true},
		"a publisher for the bad source": {limit: 1 << 20, hasOwnPublisher: true},
		"the topic's size limit":         {limit: 2000},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				ctx := e.Within(time.Minute)
				_, err := kadm.NewClient(e.Client.KgoClient()).CreateTopic(ctx, 1, 1, map[string]*string{"max.message.bytes": new("2000")}, "small")
				require.NoError(t, err)
				var repeated repeatedSuccesses
				nc, err := e.Cluster.NewClient(netclient.WithHooks(&repeated), kgo.WithLogger(new(testkit.Log)))
				require.NoError(t, err)
				t.Cleanup(nc.Close)
				opts := []publisher.Opt{publisher.Sessions(8), uncompressed, publisher.ProducerOpts(kgo.ProducerBatchMaxBytes(c.limit))}
				healthy := openPublisher(&bubble.Env{T: t, Cluster: e.Cluster, Client: nc}, opts...)
				unchecked := healthy
				if c.hasOwnPublisher {
					unchecked, err = publisher.New(nc, "unchecked", opts...)
					require.NoError(t, err)
					defer unchecked.Close(ctx)
					require.NoError(t, unchecked.Initialize(ctx))
				}

				// The first call's commit is slow, so that the others form one group behind it.
				e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 300 * time.Millisecond})
				var calls sync.WaitGroup
				publishHealthy := func() { assert.NoError(t, healthy.Publish(ctx, &kgo.Record{Topic: "small"})) }
				calls.Go(publishHealthy)
				time.Sleep(150 * time.Millisecond) // the bubble's clock
				calls.Go(publishHealthy)
				require.ErrorIs(t, unchecked.Publish(ctx, &kgo.Record{Topic: "small", Value: make([]byte, 4000)}), publisher.ErrRejected)
				calls.Wait()
				require.Equal(t, c.repeatsHealthy, repeated.Load() > 0)
			})
		})
	}
}

func TestPanicOfThePartitionerLeavesThePublisherUsable(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.RecordPartitioner(kgo.BasicConsistentPartitioner(func(string) func(*kgo.Record, int) int {
			return func(r *kgo.Record, _ int) int {
				if r.Timestamp.IsZero() { // as in a producer, the timestamp is set first
					return -1
				}
				if string(r.Value) == "bad" {
					panic("the partitioner")
				}
				return 0
			}
		})))
		require.Equal(k, "the partitioner", (<-start(k.Ctx(), pub, record(0, "bad"))).panicked)
		require.NoError(k, pub.Publish(k.Ctx(), record(0, "good")))
		began := time.Now()
		require.NoError(k, pub.Close(k.Ctx()))
		require.Zero(k, time.Since(began), "the call no longer counts as running")
		k.requireCommitted("good")
	})
}

func TestCanceledCallLeavesTheQueueImmediately(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.inOneGroup(pub, func() {
			r := <-start(k.Within(time.Millisecond), pub, record(0, "canceled"))
			requireNotCommitted(k, r.err, context.DeadlineExceeded)
			require.Equal(k, time.Millisecond, r.took)
		})
		k.requireCommitted()
	})
}

func TestCallThatIsCanceledInItsTransactionSucceeds(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		adds := k.delay(kmsg.AddPartitionsToTxn, 100*time.Millisecond) // the record is unsent at the deadline
		require.NoError(k, pub.Publish(k.Within(time.Millisecond), record(0, "a")))
		require.Equal(k, 1, adds.Hits())
		k.requireCommitted("a")
	}, txntest.TransactionVersion(0))
}

func TestOnlyTheCanceledCallOfAStuckCommitHasAnUnknownOutcome(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.delay(kmsg.Produce, 10*time.Millisecond)
		var canceled, patient <-chan result
		reused := record(0, "canceled")
		k.inOneGroup(pub, func() {
			canceled = start(k.Within(time.Second), pub, reused)
			patient = start(k.Ctx(), pub, record(0, "patient"))
			k.Net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Skip: 4, Times: 3, Action: faultnet.CutAfter, Delay: 5 * time.Second})
		})
		r := <-canceled
		require.True(k, txnsession.IsOutcomeUnknown(r.err), "%v", r.err)
		require.False(k, txnsession.IsNotCommitted(r.err))
		require.Equal(k, 11*time.Second, r.took)
		k.requireSuccess(patient)
		require.Equal(k, record(0, "canceled"), reused)
		k.requireCommitted("canceled", "patient")
	})
}

// valueReader is a hook that reads each record's value when the record has its result.
type valueReader chan string

func (h valueReader) OnProduceRecordUnbuffered(r *kgo.Record, _ error) { h <- string(r.Value) }

func TestNothingReadsARecordAfterPublishHasReturned(t *testing.T) {
	inBubble(t, func(k *kit) {
		values := make(valueReader, 1)
		k.nc = k.Client(kgo.WithHooks(values))
		pub := k.publisher()
		<-values
		responses := k.delay(kmsg.Produce, 0)
		reused := record(0, "first")
		requireNotCommitted(k, pub.Publish(k.Within(time.Second), reused), context.DeadlineExceeded)
		require.Empty(k, values, "the record is still in flight")
		copy(reused.Value, "other")
		responses.Remove()
		require.Equal(k, "first", <-values)
	})
}

func TestReusedRecordKeepsItsTimestampUnlessItIsReset(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		pub := openPublisher(e)
		r := &kgo.Record{Topic: "orders"}
		require.NoError(t, pub.Publish(t.Context(), r))
		first := r.Timestamp
		time.Sleep(time.Second) // the bubble's clock
		require.NoError(t, pub.Publish(t.Context(), r))
		require.Equal(t, first, r.Timestamp)
		r.Timestamp = time.Time{}
		require.NoError(t, pub.Publish(t.Context(), r))
		require.True(t, r.Timestamp.After(first))
	})
}
