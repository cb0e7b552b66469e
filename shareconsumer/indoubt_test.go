package shareconsumer_test

import (
	"context"
	"errors"
	"slices"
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

// claimOnly writes the claim on records, and leaves its transaction open for an Abort.
func (k *claimKit) claimOnly(c *shareconsumer.Consumer, s *txnsession.Session, recs ...*shareconsumer.Record) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	k.stage(c, s, recs...)
	last := acknowledger(func(context.Context) error { return errors.New("rejected") })
	_, err := s.Enlist(&last, txnsession.PhaseVerify)
	require.NoError(k, err)
	require.ErrorContains(k, s.Commit(k.Ctx()), "rejected")
}

// A claim stays open for longer than all deliveries of its record would last.
func TestOpenClaimDoesNotIncrementDeliveryCount(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.config("share.record.lock.duration.ms", "3000")
		k.config("share.delivery.count.limit", "2")
		k.write("0")
		stuck, s := k.member("a")
		k.claimOnly(stuck, s, k.poll(stuck, 1)...)
		c, _ := k.member("b")
		_, waited := c.Poll(k.Within(10*time.Second), 1)
		require.NoError(k, s.Abort(k.Ctx()))
		require.Equal(k, int32(2), k.poll(c, 1)[0].DeliveryCount())
		require.ErrorContains(k, waited, "claim")
	})
}

// Close would release the record, perhaps in its last delivery.
func TestDrainWaitsForTheClaimLog(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		k.claimOnly(c, s, k.poll(c, 1)...)
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Delay, Delay: time.Second})
		require.NoError(k, s.Abort(k.Ctx()))
		require.Len(k, c.Drain(k.Ctx()), 1)
	})
}

// The application releases a record that waits for the log. The other one of its fetch is
// still held.
func TestReleaseAfterAbortKeepsOtherLocksRenewed(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.config("share.record.lock.duration.ms", "4000")
		k.write("0", "1")
		c, s := k.member("a", shareconsumer.AutoRenew())
		recs := k.poll(c, 2)
		k.claimOnly(c, s, recs[0])
		held := k.inject(kmsg.Fetch, faultnet.Delay, 1, 0)
		require.NoError(k, s.Abort(k.Ctx()))
		recs[0].Ack(kgo.AckRelease)
		require.Eventually(k, func() bool { return held.Hits() == 1 }, 10*time.Second, time.Millisecond)
		held.Release()
		first := recs[1].AcquisitionDeadline()
		require.Eventually(k, func() bool { return recs[1].AcquisitionDeadline().After(first) }, 10*time.Second, 10*time.Millisecond)
	})
}

// One fetch brings a record again, which waits for the log, and new ones, which do not.
func TestRedeliveredRecordsKeepTheirOrder(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, _ := k.member("a")
		k.poll(c, 1)[0].Ack(kgo.AckRelease)
		k.flush(c)
		k.write("1", "2", "3")
		k.poll(c, 1)
		var offsets []int64
		k.until(time.Now().Add(300*time.Millisecond), "the log is read")
		b, err := c.Poll(k.Ctx(), 0)
		require.NoError(k, err)
		for _, r := range b.Records {
			offsets = append(offsets, r.Offset)
		}
		require.True(k, slices.IsSorted(offsets), offsets)
	})
}

// The log has to be read from its start again while a record waits for an open claim.
func TestNewViewFreesNoRecord(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		stuck, s := k.member("a")
		k.claimOnly(stuck, s, k.poll(stuck, 1)...)
		k.emb.LoseShareState(k.group)
		c, _ := k.member("b")
		k.idle(c, time.Second)
		lost := k.inject(kmsg.Fetch, faultnet.Answer, 1, kerr.OffsetOutOfRange.Code)
		for began := time.Now(); lost.Hits() == 0; {
			k.idle(c, 100*time.Millisecond)
			require.Less(k, time.Since(began), 30*time.Second, "the log is not read")
		}
		k.nothing(c, 500*time.Millisecond)
	})
}

// No single Poll lasts long enough to read and check the log.
func TestShortPollsOpenTheClaimLog(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, _ := k.member("a")
		slow := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: 20 * time.Millisecond})
		require.Eventually(k, func() bool {
			b, _ := c.Poll(k.Within(10*time.Millisecond), 1)
			return len(b.Records) == 1
		}, 10*time.Second, time.Millisecond)
		require.Positive(k, slow.Hits())
	})
}

// A Poll is waiting already when the consumer subscribes to a topic whose offsets were reset.
func TestSubscribeDuringPollNoticesAReset(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.processAndLeave()
		k.resetGroup()
		c, _ := k.member("b")
		c.Subscribe()
		got := k.polling(k.Ctx(), c, 0)
		k.until(time.Now().Add(time.Second), "the Poll waits")
		c.Subscribe(k.Topic)
		res := <-got
		require.Empty(k, res.Skipped)
		require.ErrorContains(k, res.err, "BumpGeneration")
		_, err := shareconsumer.BumpGeneration(k.Ctx(), k.nc, k.log, k.group)
		require.NoError(k, err)
		require.Eventually(k, func() bool {
			b, _ := c.Poll(k.Within(time.Second), 0)
			return len(b.Records) > 0
		}, 10*time.Second, time.Millisecond)
	})
}
