package shareconsumer_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// A released record is delivered again with a higher count, a rejected one never.
func TestReleaseAndReject(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(2)
		c := k.consumer()
		recs := k.poll(c, 2)
		recs[0].Ack(kgo.AckRelease)
		recs[1].Ack(kgo.AckReject)
		k.flush(c)
		again := k.poll(c, 1)
		require.Equal(k, recs[0].Value, again[0].Value)
		require.Equal(k, int32(2), again[0].DeliveryCount())
		again[0].Ack(kgo.AckAccept)
		k.flush(c)
		k.onlyLater(c, k.Topic)
	})
}

// With ImplicitAcks, the next Poll accepts the records of the last one. Close does not.
func TestImplicit(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(4)
		c := k.consumer(shareconsumer.ImplicitAcks())
		accepted := make(map[string]int)
		var last []*shareconsumer.Record
		for len(accepted)+len(last) < 4 { // a Poll may return less than there is
			for v := range values(last) {
				accepted[v]++
			}
			b, err := c.Poll(k.Ctx(), 3)
			require.NoError(k, err)
			last = b.Records
		}
		require.NoError(k, c.Close(k.Ctx()))
		require.Equal(k, values(last), values(k.poll(k.consumer(), len(last))))
	})
}

// Two goroutines poll with ImplicitAcks. When one of them returns nothing, the consumer
// still accepts what the other has returned.
func TestImplicitWithTwoPolls(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer(shareconsumer.ImplicitAcks())
		ctx, cancel := context.WithCancel(k.Ctx())
		one, two := k.polling(ctx, c, 1), k.polling(ctx, c, 1)
		require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareFetch), 1))
		k.write("a")
		var first pollResult
		select {
		case first = <-one:
			one = two
		case first = <-two:
		}
		require.Len(k, first.Records, 1)
		cancel()
		require.Empty(k, (<-one).Records)
		k.idle(c, 300*time.Millisecond)
		require.NoError(k, c.Close(k.Ctx()))
		k.nothing(k.consumer(), 500*time.Millisecond)
	})
}

// Polls served from the buffer send no fetch that could carry the marks. The consumer then
// sends the marks separately, before the locks expire.
func TestMarksAreSentBeforeTheirLocksEnd(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]shareconsumer.Opt{"explicit": nil, "implicit": {shareconsumer.ImplicitAcks()}} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.config("share.record.lock.duration.ms", "2000")
				k.write("first", "second")
				c, told := k.consumerWithResults(append(opts, shareconsumer.MaxRecords(500))...)
				first := k.poll(c, 1)[0]
				if opts == nil {
					first.Ack(kgo.AckAccept)
				}
				second := k.poll(c, 1)[0] // which takes its time
				rs := <-told
				require.True(k, time.Now().Before(second.AcquisitionDeadline()))
				require.Len(k, rs, 1)
				require.Equal(k, first.Offset, rs[0].First)
				require.NoError(k, rs[0].Err)
			})
		})
	}
}

// A leader rejects two marks because one is late. The consumer resends the other immediately,
// without waiting for the next fetch.
func TestMarkRejectedWithAnotherIsResentImmediately(t *testing.T) {
	each(t, func(k *kit) {
		c, told := k.consumerWithResults()
		good := k.locked(c, 30*time.Second, "good")
		late := k.locked(c, k.shortLock(), "late")
		k.over(late)
		for len(told) > 0 {
			<-told // of what locked has accepted
		}
		k.until(late.AcquisitionDeadline().Add(k.shortLock()/2), "also for the broker")
		c.MarkAcks(kgo.AckAccept, good, late)
		require.Equal(k, "late", string(k.poll(c, 1)[0].Value))
		ctx := k.Ctx()
		for results := 0; results < 2; { // one call may have both
			select {
			case rs := <-told:
				results += len(rs)
				for _, r := range rs {
					require.Equal(k, r.First == good.Offset, r.Err == nil, r)
				}
			case <-ctx.Done():
				require.Fail(k, "a mark waits for another fetch")
			}
		}
	})
}

// A leader cannot take the acknowledgements of one partition for a while. The consumer
// sends them again, and fetches from the other partitions meanwhile.
func TestRetriesDoNotBlockFetches(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "60000")
		code := kerr.CoordinatorNotAvailable.Code
		fetched := k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
			for _, p := range partitionsOf(resp) {
				if p.Partition == 0 {
					p.AcknowledgeErrorCode = code
				}
			}
		})
		rejected := k.edit(kmsg.ShareAcknowledge, func(_ kmsg.Request, resp kmsg.Response) {
			for _, rt := range resp.(*kmsg.ShareAcknowledgeResponse).Topics {
				for i := range rt.Partitions {
					rt.Partitions[i].ErrorCode = code
				}
			}
		})
		k.write("a")
		c := k.consumer()
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		for range 5 {
			require.NoError(k, k.raw.ProduceSync(k.Ctx(), &kgo.Record{Partition: 1, Value: []byte("b")}).FirstErr())
			require.Equal(k, "b", string(k.poll(c, 1)[0].Value))
		}
		require.Eventually(k, func() bool { return rejected.Hits() > 2 }, 20*time.Second, 5*time.Millisecond, "it is sent again")
		fetched.Remove()
		rejected.Remove()
		k.flush(c)
	})
}

// The first mark of an unacknowledged record gets a result even if the consumer has dropped
// the record.
func TestMarkAfterRecordIsDropped(t *testing.T) {
	t.Parallel()
	for name, drop := range map[string]func(*kit, *shareconsumer.Consumer, *shareconsumer.Record){
		"aborted after the lock": func(k *kit, c *shareconsumer.Consumer, r *shareconsumer.Record) {
			s := k.session("id-"+k.group, txnsession.TransactionTimeout(10*time.Minute))
			require.NoError(k, s.Begin(k.Ctx()))
			k.stage(c, s, r)
			k.over(r)
			require.NoError(k, s.Abort(k.Ctx()))
		},
		"twice the lock is over": func(k *kit, c *shareconsumer.Consumer, _ *shareconsumer.Record) {
			k.emb.Advance(2 * time.Minute)
			c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
			k.flush(c)
		},
		"closed": func(k *kit, c *shareconsumer.Consumer, _ *shareconsumer.Record) {
			require.NoError(k, c.Close(k.Ctx()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			follower(t, func(k *kit) {
				k.produce(1)
				c, told := k.consumerWithResults()
				r := k.poll(c, 1)[0]
				drop(k, c, r)
				for len(told) > 0 {
					<-told
				}
				for _, status := range []kgo.AckStatus{kgo.AckRenew, kgo.AckReject} {
					r.Ack(status)
					rs := <-told
					require.Len(k, rs, 1)
					require.Equal(k, status, rs[0].Status)
					require.Equal(k, r.Offset, rs[0].First)
					require.ErrorIs(k, rs[0].Err, shareconsumer.ErrNotHeld)
				}
				r.Ack(kgo.AckAccept)
				_, _ = c.FlushAcks(k.Ctx())
				require.Empty(k, told, "the first one counts")
			})
		})
	}
}

// Marks of records that are acknowledged already are ignored.
func TestMarkAfterAcknowledgement(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(2)
		k.stage(c, s, recs[0])
		require.NoError(k, s.Commit(k.Ctx()))
		recs[1].Ack(kgo.AckAccept)
		k.flush(c)
		c.MarkAcks(kgo.AckRelease, recs...)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.Empty(k, rs)
	})
}

// A record that no consumer has returned, such as one that a program's own tests make,
// can be used without a panic.
func TestRecordOfNoConsumer(t *testing.T) {
	r := &shareconsumer.Record{Record: kgo.StringRecord("made by hand")}
	require.NotPanics(t, func() {
		r.Ack(kgo.AckAccept)
		require.Zero(t, r.AcquisitionDeadline())
		require.Zero(t, r.DeliveryCount())
	})
}

// FlushAcks returns after OnAcks has been called with all of its results.
func TestOnAcksBeforeFlush(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(300)
		var told atomic.Int64
		c := k.consumer(shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
			for _, r := range rs {
				told.Add(r.Last - r.First + 1)
			}
		}))
		for marked := int64(0); marked < 300; {
			recs := k.poll(c, 1)
			c.MarkAcks(kgo.AckAccept, recs...)
			marked += int64(len(recs))
			k.flush(c)
			require.Equal(k, marked, told.Load())
		}
	})
}

// The application marks a record while it holds a lock that OnAcks takes. If the result
// is known immediately, the mark must not call OnAcks itself.
func TestMarkUnderALockOfOnAcks(t *testing.T) {
	onRealClock(t, waitsForAMutex, func(k *kit) {
		k.write("a", "b")
		var mu sync.Mutex
		told := make(chan error, 2)
		c := k.consumer(shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
			mu.Lock()
			defer mu.Unlock()
			told <- rs.FirstErr()
		}))
		recs := k.poll(c, 2)
		recs[0].Ack(kgo.AckAccept)
		k.inject(kmsg.ShareAcknowledge, faultnet.CutBefore, 1, 0)
		_, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.Error(k, <-told)
		marked := make(chan struct{})
		go func() {
			defer close(marked)
			mu.Lock()
			defer mu.Unlock()
			recs[1].Ack(kgo.AckAccept)
		}()
		select {
		case <-marked:
		case <-k.Ctx().Done():
			require.Fail(k, "the mark waits for OnAcks, and OnAcks for the mark")
		}
		require.ErrorIs(k, <-told, shareconsumer.ErrNotHeld)
	})
}
