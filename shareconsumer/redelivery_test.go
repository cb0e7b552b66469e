package shareconsumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// A lock expires earlier than the member expects, and the member gets the record again.
// Only the second delivery can be acknowledged.
func TestRedeliveredToTheSameMember(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(1)
		c := k.consumer()
		first := k.poll(c, 1)[0]
		k.emb.Advance(time.Minute)
		second := k.poll(c, 1)[0]
		require.EqualValues(k, 2, second.DeliveryCount())
		first.Ack(kgo.AckReject)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.Len(k, rs, 1)
		require.ErrorIs(k, rs.FirstErr(), shareconsumer.ErrNotHeld)
		second.Ack(kgo.AckAccept)
		k.flush(c)
		k.nothing(c, 300*time.Millisecond)
	})
}

// A transaction has staged a record that is delivered again. Its commit is rejected.
func TestRedeliveredDuringTransaction(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, _ := k.staged(1, txnsession.TransactionTimeout(10*time.Minute))
		k.emb.Advance(time.Minute)
		second := k.poll(c, 1)
		require.EqualValues(k, 2, second[0].DeliveryCount())
		k.notCommitted(s, shareconsumer.ErrLockExpired)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, second...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	})
}

// A member marks records while they are being delivered to it again. The marks belong to
// the first delivery and fail. The second can be acknowledged.
func TestMarkedWhenDeliveredAgain(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b", "c")
		c, told := k.consumerWithResults()
		recs := k.poll(c, 3)
		k.emb.Advance(time.Minute)
		held := k.inject(kmsg.ShareFetch, faultnet.Delay, 1, 0)
		got := k.polling(k.Ctx(), c, 3)
		require.NoError(k, held.WaitApplied(k.Ctx()))
		c.MarkAcks(kgo.AckReject, recs[1:]...)
		held.Release()
		again := (<-got).Records
		require.Len(k, again, 3)
		for _, r := range <-told {
			require.ErrorIs(k, r.Err, shareconsumer.ErrNotHeld)
			require.Equal(k, kgo.AckReject, r.Status)
			require.Equal(k, recs[1].Offset, r.First)
			require.Equal(k, recs[2].Offset, r.Last)
		}
		c.MarkAcks(kgo.AckAccept, again...)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.Len(k, rs, 1)
		require.NoError(k, rs.FirstErr())
	})
}

// Marks of a first delivery have failed. Marks of the second are still sent in time
// without a Poll.
func TestMarkedAfterDeliveredAgain(t *testing.T) {
	const lock = 4 * time.Second
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "4000")
		k.write("a", "b")
		c, told := k.consumerWithResults()
		first := k.poll(c, 2)
		k.emb.Advance(time.Minute)
		held := k.inject(kmsg.ShareFetch, faultnet.Delay, 1, 0)
		got := k.polling(k.Ctx(), c, 2)
		require.NoError(k, held.WaitApplied(k.Ctx()))
		c.MarkAcks(kgo.AckReject, first...)
		held.Release()
		second := (<-got).Records
		require.Len(k, second, 2)
		require.ErrorIs(k, (<-told).FirstErr(), shareconsumer.ErrNotHeld)
		due := first[0].AcquisitionDeadline().Add(-lock/2 + 100*time.Millisecond)
		k.until(due, "the first marks would have gone out")
		c.MarkAcks(kgo.AckAccept, second...)
		select {
		case rs := <-told:
			require.Equal(k, kgo.AckAccept, rs[0].Status)
		case <-k.Ctx().Done():
			require.Fail(k, "the marks wait for a Poll")
		}
	})
}

// One response rejects the marks of records and delivers the records again. The marks fail,
// and are not sent again for the second delivery.
func TestRejectedAndDeliveredAgain(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b")
		c, told := k.consumerWithResults()
		var first kmsg.ShareFetchResponseTopicPartition
		k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
			for _, p := range partitionsOf(resp) {
				switch {
				case p.Partition != 0:
				case len(p.AcquiredRecords) > 0:
					first = *p
				case len(first.AcquiredRecords) > 0:
					p.AcknowledgeErrorCode = kerr.InvalidRecordState.Code
					p.Records, p.AcquiredRecords = first.Records, first.AcquiredRecords
					first.AcquiredRecords = nil
				}
			}
		})
		recs := k.poll(c, 2)
		recs[0].Ack(kgo.AckAccept)
		recs[1].Ack(kgo.AckReject)
		k.poll(c, 2)
		var results shareconsumer.AckResults
		require.Eventually(k, func() bool {
			for len(told) > 0 {
				results = append(results, <-told...)
			}
			return len(results) == 2
		}, 10*time.Second, 5*time.Millisecond, "each has its result")
		for _, r := range results {
			require.ErrorIs(k, r.Err, shareconsumer.ErrNotHeld)
		}
	})
}

// Close begins while a fetch delivers some of the member's expired records again. A request that released both
// deliveries would list their offsets twice, and the broker would reject the mark beside them too.
func TestClosedWhenDeliveredAgain(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("marked", "marked", "in flight", "in flight", "expired", "expired")
		c := k.consumer(shareconsumer.MaxRecords(2), shareconsumer.MaxRecordsStrict())
		first := k.poll(c, 6)
		k.emb.Advance(time.Minute)
		marked := k.poll(c, 2)
		held := k.inject(kmsg.ShareFetch, faultnet.Delay, 1, 0)
		k.polling(k.Ctx(), c, 2)
		require.NoError(k, held.WaitApplied(k.Ctx()))
		c.MarkAcks(kgo.AckAccept, marked...)

		sent := k.acksSent()
		closed := make(chan error, 1)
		go func() { closed <- c.Close(k.Ctx()) }()
		synctest.Wait()
		held.Release()
		require.NoError(k, <-closed)
		for _, r := range first[2:] {
			require.EqualValues(k, kgo.AckRelease, sent()[r.Offset], "%s", r.Value)
		}
		require.Equal(k, map[string]int{"in flight": 2, "expired": 2}, values(k.poll(k.consumer(), 4)))
	})
}
