package shareconsumer_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// The application has taken all records of one leader, and still has those of others to
// process. The consumer fetches from the first leader meanwhile.
func TestFetchesAhead(t *testing.T) {
	embedded(t, func(k *kit) {
		for p := range int32(partitions) {
			require.NoError(k, k.emb.MoveLeader(k.Topic, p, p))
		}
		c, h := k.hooked(func(*shareconsumer.Consumer) {}, shareconsumer.MaxRecords(500))
		defer c.Close(k.Ctx())
		ahead := false
		for round := 0; round < 10 && !ahead; round++ { // the last response may be read late
			k.produce(2 * partitions)
			k.poll(c, 1)[0].Ack(kgo.AckAccept)
			require.Eventually(k, func() bool {
				h.mu.Lock()
				defer h.mu.Unlock()
				return len(h.told) == k.sent
			}, 30*time.Second, time.Millisecond, "all have been fetched")
			fetches := k.Requests(kmsg.ShareFetch)
			for range 2*partitions - 2 {
				k.poll(c, 1)[0].Ack(kgo.AckAccept)
			}
			ahead = k.Net.WaitRequests(k.Within(time.Second), int16(kmsg.ShareFetch), fetches+1) == nil
			k.poll(c, 1)[0].Ack(kgo.AckAccept)
		}
		require.True(k, ahead)
	}, txntest.NumBrokers(partitions))
}

// A broker may hold a fetch for 2 s at most while the consumer holds records, since
// Close, FlushAcks and renewals wait behind the fetch.
func TestFetchWhileHolding(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "60000")
		waits, last := make(chan int32, 100), int32(0)
		k.onFetch(func(req *kmsg.ShareFetchRequest, _ *kmsg.ShareFetchResponse) { waits <- req.MaxWaitMillis })
		k.write("not held for long")
		c := k.consumer(shareconsumer.MaxWait(30 * time.Second))
		c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
		k.flush(c)
		require.EqualValues(k, 2000, <-waits, "the lock is not known")
		k.write("held")
		k.poll(c, 1)
		for len(waits) > 0 {
			last = <-waits
		}
		require.EqualValues(k, 15000, last, "nothing was held")
		k.idle(c, 500*time.Millisecond)
		require.NoError(k, c.Close(k.Ctx()))
		require.EqualValues(k, 2000, <-waits)
	})
}

// Records are locked since their fetch was sent. So a fetch must not wait for longer than
// a lock lasts, whatever MaxWait says.
func TestMaxWaitBeyondTheLock(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "500")
		c := k.consumer(shareconsumer.MaxWait(10 * time.Second))
		k.write("first")
		c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
		k.flush(c)
		fetches := k.Requests(kmsg.ShareFetch)
		got := k.polling(k.Ctx(), c, 1)
		require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareFetch), fetches+1))
		k.until(time.Now().Add(time.Second), "a lock would be over")
		k.write("second")
		b := <-got
		require.Len(k, b.Records, 1)
		require.EqualValues(k, 1, b.Records[0].DeliveryCount())
	})
}

// The cluster's clock is advanced while a broker holds a fetch. The records that it
// returns are not taken for expired.
func TestFetchWhileTheClockIsAdvanced(t *testing.T) {
	follower(t, func(k *kit) {
		c := k.consumer(shareconsumer.MaxWait(20 * time.Second))
		k.write("before")
		c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
		k.flush(c)
		fetches := k.Requests(kmsg.ShareFetch) + 1
		got := k.polling(k.Ctx(), c, 1)
		require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareFetch), fetches))
		k.emb.Advance(time.Minute)
		k.write("after")
		b := <-got
		require.Len(k, b.Records, 1)
		require.EqualValues(k, 1, b.Records[0].DeliveryCount())
	})
}

// The application never acknowledges some records. Once their locks have expired, they no
// longer reduce the max wait of later fetches.
func TestForgottenRecordsDoNotSpin(t *testing.T) {
	follower(t, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		k.write("a")
		c := k.consumer()
		for range 2 {
			k.over(k.poll(c, 1)[0])
		}
		before := k.Requests(kmsg.ShareFetch)
		k.idle(c, time.Second)
		require.Less(k, k.Requests(kmsg.ShareFetch)-before, 10, "no spin")
		k.onlyLater(c, k.Topic)
	})
}

// An application that polls one record at a time, and few per lock duration, gets every
// record. If the consumer fetched more, their locks would expire in its buffer until they
// reached the delivery limit.
func TestSlowApplication(t *testing.T) {
	t.Parallel()
	t.Run("defaults", func(t *testing.T) { testSlowApplication(t) })
	t.Run("MaxRecords", func(t *testing.T) { testSlowApplication(t, shareconsumer.MaxRecords(500)) })
}

func testSlowApplication(t *testing.T, opts ...shareconsumer.Opt) {
	t.Helper()
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "400")
		const n = 60
		want := make([]string, n)
		for i := range want {
			want[i] = fmt.Sprint(i)
		}
		k.write(want...)
		c := k.consumer(opts...)
		got := make(map[string]bool)
		for ctx := k.Ctx(); len(got) < n; {
			b, err := c.Poll(ctx, 1)
			require.NoError(k, err, "after %d of %d records", len(got), n)
			for _, r := range b.Records {
				got[string(r.Value)] = true
				<-time.After(25 * time.Millisecond) // it is slow
				r.Ack(kgo.AckAccept)
			}
		}
	})
}

// A slow application empties a one-record buffer immediately. That does not make it fast:
// what counts is when it polls again.
func TestSlowApplicationStaysSlow(t *testing.T) {
	const lock = 400 * time.Millisecond
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "400")
		k.write("a", "b", "c", "d", "e", "f", "g", "h")
		requested := make(chan int32, 1000)
		k.onFetch(func(req *kmsg.ShareFetchRequest, _ *kmsg.ShareFetchResponse) { requested <- req.MaxRecords })
		c := k.consumer(shareconsumer.MaxRecords(500))
		take := func(until time.Duration) {
			r := k.poll(c, 1)[0]
			r.Ack(kgo.AckAccept)
			due := r.AcquisitionDeadline().Add(until)
			k.until(due, "it is slow")
		}
		take(time.Millisecond) // meanwhile the others' locks end
		take(-lock / 4)
		for len(requested) > 0 {
			<-requested
		}
		for range 4 {
			take(-lock / 4)
		}
		for len(requested) > 0 {
			require.EqualValues(k, 1, <-requested)
		}
	})
}

// Records whose locks expire in the buffer are delivered again. The consumer logs that,
// since the group gives them up after a few deliveries.
func TestBufferedForTooLong(t *testing.T) {
	embedded(t, func(k *kit) {
		log := new(testkit.Log)
		k.nc = k.Client(kgo.WithLogger(log))
		k.config("share.record.lock.duration.ms", "400")
		k.write("a", "b", "c")
		c := k.consumer(shareconsumer.MaxRecords(500))
		k.over(k.poll(c, 1)[0])
		k.poll(c, 1)
		require.Equal(k, 1, log.Count("WARN", "locks expired while records waited", "records=2"))
	})
}

// With MaxRecordsStrict (KIP-1206), a fetch acquires at most MaxRecords. Without it,
// brokers hand out whole batches. A broker that does not know the KIP gets no fetch, and
// Poll returns an error.
func TestMaxRecordsStrict(t *testing.T) {
	const strict, sent = 7, 100
	each(t, func(k *kit) {
		var many []string
		for i := range sent {
			many = append(many, fmt.Sprint(i))
		}
		k.write(many...)
		var most, acquired atomic.Int64
		k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
			n := int64(0)
			for _, rt := range resp.Topics {
				for _, rp := range rt.Partitions {
					for _, a := range rp.AcquiredRecords {
						n += a.LastOffset - a.FirstOffset + 1
					}
				}
			}
			acquired.Add(n)
			most.Store(max(most.Load(), n))
		})
		c := k.consumer(shareconsumer.MaxRecords(strict), shareconsumer.MaxRecordsStrict())
		if k.old() {
			for range 2 {
				b, err := c.Poll(k.Ctx(), 0)
				require.ErrorIs(k, err, kerr.UnsupportedVersion)
				require.ErrorContains(k, err, "MaxRecordsStrict (KIP-1206) needs")
				require.Empty(k, b.Records)
			}
			require.Zero(k, k.Requests(kmsg.ShareFetch), "nothing was sent")
			require.NoError(k, c.Close(k.Ctx()))
			require.Len(k, k.poll(k.consumer(), sent), sent, "and nothing is held")
			return
		}
		got := make(map[string]int)
		for len(got) < sent {
			b, err := c.Poll(k.Ctx(), 0)
			require.NoError(k, err)
			require.LessOrEqual(k, len(b.Records), strict)
			for _, r := range b.Records {
				got[string(r.Value)]++
				r.Ack(kgo.AckAccept)
			}
		}
		k.flush(c)
		require.LessOrEqual(k, most.Load(), int64(strict))
		require.EqualValues(k, sent, acquired.Load(), "none twice")
		require.NoError(k, c.Close(k.Ctx()))

		if k.Kafka == nil {
			return // it never hands out more
		}
		k.write(many...)
		most.Store(0)
		k.poll(k.consumer(shareconsumer.MaxRecords(strict)), sent)
		require.Greater(k, most.Load(), int64(strict), "the batch has more")
	})
}

// Some responses do not say how long the locks last. Poll returns their records
// nevertheless, and renewals work.
func TestResponseWithoutLockDuration(t *testing.T) {
	t.Parallel()
	for _, millis := range []int32{0, -1, -1 << 31} {
		t.Run(fmt.Sprint(millis), func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.edit(kmsg.ShareFetch, func(_ kmsg.Request, resp kmsg.Response) {
					resp.(*kmsg.ShareFetchResponse).AcquisitionLockTimeoutMillis = millis
				})
				k.edit(kmsg.ShareAcknowledge, func(_ kmsg.Request, resp kmsg.Response) {
					resp.(*kmsg.ShareAcknowledgeResponse).AcquisitionLockTimeoutMillis = millis
				})
				k.produce(3)
				c := k.consumer(shareconsumer.MaxRecords(100))
				recs := k.poll(c, 3)
				require.NoError(k, c.Renew(k.Ctx(), recs...))
				require.NoError(k, c.Renew(k.Ctx(), recs...))
				c.MarkAcks(kgo.AckAccept, recs...)
				k.flush(c)
				for _, r := range recs {
					require.EqualValues(k, 1, r.DeliveryCount())
				}
			})
		})
	}
}

// A partition cannot be read for a while. The consumer pauses between its fetches.
func TestFetchErrorsDoNotSpin(t *testing.T) {
	t.Parallel()
	for _, code := range []*kerr.Error{kerr.UnknownServerError, kerr.NotLeaderForPartition, kerr.UnknownTopicID, kerr.TopicAuthorizationFailed} {
		t.Run(code.Message, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.produce(3)
				bad := k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
					for _, p := range partitionsOf(resp) {
						p.ErrorCode, p.Records, p.AcquiredRecords = code.Code, nil, nil
					}
				})
				c := k.consumer()
				var began time.Time
				var errs []shareconsumer.PartitionError
				for ctx := k.Ctx(); bad.Hits() == 0 || time.Since(began) < 2*time.Second; {
					require.NoError(k, ctx.Err(), "nothing is fetched")
					if bad.Hits() == 0 {
						began = time.Now()
					}
					b, err := c.Poll(k.Within(500*time.Millisecond), 10)
					if err != nil {
						require.ErrorIs(k, err, context.DeadlineExceeded)
					}
					require.Empty(k, b.Records)
					errs = append(errs, b.Errs...)
				}
				require.Positive(k, bad.Hits())
				require.Less(k, bad.Hits(), 60, "no spin")
				if code == kerr.TopicAuthorizationFailed {
					require.NotEmpty(k, errs)
					require.ErrorIs(k, errs[0], code)
				}
				bad.Remove()
			})
		})
	}
}
