package shareconsumer_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

func (k *kit) pollBatch(c *shareconsumer.Consumer, n int) shareconsumer.Batch {
	k.Helper()
	return shareconsumer.Batch{Records: k.poll(c, n)}
}

// requireBatch checks the values of a batch in order, and their delivery count.
func (k *kit) requireBatch(b shareconsumer.Batch, deliveries int32, want ...string) {
	k.Helper()
	var got []string
	for _, r := range b.Records {
		got = append(got, string(r.Value))
		require.Equal(k, deliveries, r.DeliveryCount(), "%s", r.Value)
	}
	require.Equal(k, want, got)
}

// docs/recipes/share-consumer.md advises a rewind after a failure.
func TestRewindReturnsUnfinishedRecordsFirstAndUsesNoDelivery(t *testing.T) {
	each(t, func(k *kit) {
		k.write("a", "b", "c", "d")
		log := k.withLog()
		c := k.consumer()
		b := k.pollBatch(c, 3)
		b.Records[1].Ack(kgo.AckAccept)
		for range 10 { // twice the delivery limit
			b.Records[0].Value = []byte("modified")
			b.Rewind()
			b.Rewind()
			earlier := b
			b = k.pollBatch(c, 2)
			earlier.Rewind()
			k.requireBatch(b, 1, "a", "c")
		}
		c.MarkAcks(kgo.AckAccept, b.Records...)
		b.Rewind()
		last := k.pollBatch(c, 1)
		k.requireBatch(last, 1, "d")
		last.Records[0].Ack(kgo.AckAccept)
		k.nothingLeft(c)
		require.Empty(k, log.Lines("WARN"))
	})
}

// docs/reference/share-groups.md advises an abort and a rewind after an error of a plain session.
func TestRewindLeavesATransactionsRecordsToItsOutcome(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		c, s := k.member("id")
		k.write("a", "b")
		b := k.pollBatch(c, 2)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, b.Records[0])
		require.NoError(k, s.Abort(k.Ctx()))
		b.Rewind()
		b = k.pollBatch(c, 2)
		k.requireBatch(b, 1, "a", "b")

		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, b.Records[0])
		b.Rewind()
		require.NoError(k, s.Commit(k.Ctx()))
		b.Rewind()
		b = k.pollBatch(c, 1)
		k.requireBatch(b, 1, "b")
		b.Records[0].Ack(kgo.AckAccept)
		k.nothing(c, 300*time.Millisecond)
	})
}

func TestRewoundRecordsOutlastTheirLocksOnlyWithAutoRenew(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts       []shareconsumer.Opt
		deliveries int32
	}{"AutoRenew": {[]shareconsumer.Opt{shareconsumer.AutoRenew()}, 1}, "default": {nil, 2}} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.write("a")
				consumer := k.consumer(c.opts...)
				b := k.pollBatch(consumer, 1)
				for range 45 {
					b.Rewind()
					bubble.Pass(time.Second)
					b = k.pollBatch(consumer, 1)
				}
				k.requireBatch(b, c.deliveries, "a")
			})
		})
	}
}

func TestRewindKeepsImplicitAcksFromAcceptingTheBatch(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a")
		sent := k.acksSent()
		c := k.consumer(shareconsumer.ImplicitAcks())
		k.pollBatch(c, 1).Rewind()
		k.flush(c)
		require.Empty(k, sent())
		b := k.pollBatch(c, 1)
		k.requireBatch(b, 1, "a")
		k.flush(c)
		b.Rewind()
		k.nothing(c, time.Second)
	})
}

func TestRewindLeavesToTheGroupWhatTheConsumerCannotReturn(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*kit, *shareconsumer.Consumer){
		"paused":       func(k *kit, c *shareconsumer.Consumer) { c.PauseFetchTopics(k.Topic) },
		"unsubscribed": func(k *kit, c *shareconsumer.Consumer) { c.Subscribe(k.newTopic()) },
		"closed":       func(k *kit, c *shareconsumer.Consumer) { require.NoError(k, c.Close(k.Ctx())) },
		"expired":      func(*kit, *shareconsumer.Consumer) { bubble.Pass(40 * time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.write("a")
				sent := k.acksSent()
				c, hooks := k.hooked(func(*shareconsumer.Consumer) {})
				b := k.pollBatch(c, 1)
				lose(k, c)
				b.Rewind()
				for _, r := range first(c.Poll(k.Within(0), 1)).Records { // the fetch that Poll starts can finish in time
					require.Greater(k, r.DeliveryCount(), int32(1), "only the group may return the record")
				}
				bubble.Pass(5 * time.Second) // marks are sent by then
				isReleased := sent()[0] == int8(kgo.AckRelease)
				require.NoError(k, c.Close(k.Ctx()))
				require.Equal(k, name != "expired", isReleased)
				require.Greater(k, k.poll(k.consumer(), 1)[0].DeliveryCount(), int32(1))
				hooks.empty(k)
			})
		})
	}
}

func first(b shareconsumer.Batch, _ error) shareconsumer.Batch { return b }

// A service is down from the start, and the program is stopped while it tries again.
func TestProgramThatHasOnlyRewoundMayLeaveItsRecordsToClose(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a")
		log := k.withLog()
		c := k.consumer()
		k.pollBatch(c, 1).Rewind()
		k.poll(c, 1)
		require.NoError(k, c.Close(k.Ctx()))
		require.Empty(k, log.Lines("WARN"))
	})
}

func TestRewindWakesAWaitingPoll(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a")
		c := k.consumer()
		b := k.pollBatch(c, 1)
		waiting := k.polling(k.Ctx(), c, 1)
		synctest.Wait()
		began := time.Now()
		b.Rewind()
		k.requireBatch((<-waiting).Batch, 1, "a")
		require.Zero(k, time.Since(began))
	})
}

// The hook runs between the copy of a record and its return to the buffer.
func TestRecordThatIsMarkedDuringItsRewindStaysFinished(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b")
		var mu sync.Mutex
		var toMark []*shareconsumer.Record
		c, hooks := k.hooked(func(c *shareconsumer.Consumer) {
			mu.Lock()
			defer mu.Unlock()
			c.MarkAcks(kgo.AckAccept, toMark...)
		})
		b := k.pollBatch(c, 2)
		mu.Lock()
		toMark = b.Records[:1]
		mu.Unlock()
		b.Rewind()
		k.requireBatch(first(c.Poll(k.Ctx(), 2)), 1, "b")
		require.NoError(k, c.Close(k.Ctx()))
		hooks.empty(k)
	})
}

func TestRewindAcceptsABatchThatAProgramHasPutTogether(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a")
		one := k.consumer()
		a := k.poll(one, 1)[0]
		k.group += "-other"
		k.config("share.auto.offset.reset", "earliest")
		other := k.consumer()
		shareconsumer.Batch{}.Rewind()
		shareconsumer.Batch{Records: []*shareconsumer.Record{nil, {}, a, a, k.poll(other, 1)[0]}}.Rewind()
		for _, c := range []*shareconsumer.Consumer{one, other} {
			k.requireBatch(first(c.Poll(k.Ctx(), 10)), 1, "a")
		}
	})
}

// Only a transaction can make a leader wait for a marker, which would fail the marks in Close.
func TestCloseAfterARewindSendsValidMarksBesideAStaleRelease(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		k.write("a", "b")
		c := k.consumer()
		recs := k.poll(c, 2)
		bubble.Pass(time.Until(recs[1].AcquisitionDeadline()) - 2*time.Second)
		require.NoError(k, c.Renew(k.Ctx(), recs[0]))
		bubble.Pass(4 * time.Second)
		shareconsumer.Batch{Records: recs[:1]}.Rewind()
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		require.NoError(k, c.Close(k.Ctx()))
		require.Positive(k, k.Net.Requests(int16(kmsg.ShareAcknowledge)))
		k.requireBatch(k.pollBatch(k.consumer(), 1), 2, "b")
	})
}

func TestRewindOfOneRecordLeavesItsRunningSibling(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		c, s := k.member("id")
		k.write("failed", "running")
		recs := k.poll(c, 2)
		recs[0].Rewind()
		again, err := c.Poll(k.Ctx(), 2)
		require.NoError(k, err)
		k.requireBatch(again, 1, "failed")

		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[1], again.Records[0])
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	})
}

// docs/reference/share-groups.md advises storing the result of an expensive job.
func TestStoredResultOutlastsAFailedTransaction(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		c, err := shareconsumer.New(e.Client, "billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
		require.NoError(t, err)
		defer c.Close(t.Context())
		pool, err := txnsession.NewPool(e.Client, "biller", 2)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))

		var results sync.Map
		var jobs, transactions atomic.Int32
		work := func(order *shareconsumer.Record) error {
			place := fmt.Sprint(order.Topic, "/", order.Partition, "/", order.Offset)
			result, isStored := results.Load(place)
			if !isStored || !isFollowed {
				jobs.Add(1)
				result = order.Value
				results.Store(place, result)
			}
			err := pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
				out, err := producer.For(s)
				if err != nil {
					return err
				}
				out.Produce(ctx, &kgo.Record{Topic: "bills", Value: result.([]byte)}, nil)
				err = c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(order)...)
				if transactions.Add(1) == 1 {
					return bubble.ErrDown
				}
				return err
			})
			if err == nil {
				results.Delete(place)
			}
			return err
		}
		var workers sync.WaitGroup
		running := e.Within(time.Minute)
		for range 2 {
			workers.Go(func() {
				for order, err := range c.Records(running) {
					if err == nil && work(order) != nil {
						order.Rewind()
						time.Sleep(time.Second) // the bubble's clock
					}
				}
			})
		}
		workers.Wait()
		e.RequireCommitted("bills", "tea")
		require.EqualValues(t, bubble.IfFollowed(isFollowed, 1, 2), jobs.Load())
	})
}
