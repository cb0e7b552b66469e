package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// Renew prolongs the lock. Brokers without KIP-1222 cause a clear error.
func TestRenew(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(2)
		c := k.consumer()
		recs := k.poll(c, 2)
		before := recs[0].AcquisitionDeadline()
		k.until(time.Now(), "a lock that begins now ends later")
		err := c.Renew(k.Ctx(), recs...)
		if k.old() {
			require.ErrorIs(k, err, shareconsumer.ErrRenewUnsupported)
			require.ErrorIs(k, err, kerr.UnsupportedVersion)
		} else {
			require.NoError(k, err)
			require.True(k, recs[0].AcquisitionDeadline().After(before))
		}
		recs[0].Ack(kgo.AckAccept)
		recs[1].Ack(kgo.AckAccept)
		k.flush(c)
		require.ErrorIs(k, c.Renew(k.Ctx(), recs...), shareconsumer.ErrNotHeld)
	})
}

// A record is renewed twice, by one call or by several. No request names it twice, since
// a broker would reject that request.
func TestRenewTwice(t *testing.T) {
	each(t, func(k *kit) {
		if k.old() {
			return // no renewals
		}
		k.write("a", "b", "c")
		c, told := k.consumerWithResults()
		recs := k.poll(c, 3)
		require.NoError(k, c.Renew(k.Ctx(), recs[0], recs[1], recs[0], recs[0]))

		held := k.inject(kmsg.ShareAcknowledge, faultnet.Delay, 1, 0)
		recs[2].Ack(kgo.AckRenew)
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		c.MarkAcks(kgo.AckRenew, recs[0], recs[1]) // these wait, and are gathered
		c.MarkAcks(kgo.AckRenew, recs[1])
		held.Release()
		_, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.NoError(k, c.Close(k.Ctx()))
		renewed := make(map[int64]int)
		for len(told) > 0 {
			for _, r := range <-told {
				require.NoError(k, r.Err)
				for o := r.First; o <= r.Last; o++ {
					renewed[o]++
				}
			}
		}
		require.Equal(k, map[int64]int{recs[0].Offset: 1, recs[1].Offset: 2, recs[2].Offset: 1}, renewed)
	})
}

// Renew returns the error of the first record that cannot be renewed, not one for each.
func TestRenewNone(t *testing.T) {
	embedded(t, func(k *kit) {
		err := k.consumer().Renew(k.Ctx(), nil, nil, &shareconsumer.Record{})
		require.ErrorIs(k, err, shareconsumer.ErrNotHeld)
		require.NotContains(k, err.Error(), "\n")
	})
}

// One request carries a renewal and acknowledgements. Where brokers have no renewals, the
// acknowledgements still succeed.
func TestRenewalAmongAcknowledgements(t *testing.T) {
	each(t, func(k *kit) {
		k.write("renewed", "accepted", "released", "rejected")
		c, told := k.consumerWithResults()
		recs := k.poll(c, 4)
		before := recs[0].AcquisitionDeadline()
		k.until(time.Now(), "a lock that begins now ends later")
		requests := k.Requests(kmsg.ShareAcknowledge)
		recs[1].Ack(kgo.AckAccept)
		recs[2].Ack(kgo.AckRelease)
		recs[3].Ack(kgo.AckReject)
		recs[0].Ack(kgo.AckRenew) // sent immediately; the response may arrive before the flush
		_, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		var rs shareconsumer.AckResults
		for len(told) > 0 {
			rs = append(rs, <-told...)
		}
		require.Len(k, rs, 4)
		for _, r := range rs {
			if r.Status == kgo.AckRenew && k.old() {
				require.ErrorIs(k, r.Err, shareconsumer.ErrRenewUnsupported)
				continue
			}
			require.NoError(k, r.Err, r.Status)
		}
		require.Equal(k, requests+1, k.Requests(kmsg.ShareAcknowledge))
		require.Equal(k, !k.old(), recs[0].AcquisitionDeadline().After(before))
		recs[0].Ack(kgo.AckAccept) // it is still ours
		k.flush(c)
		again := k.poll(c, 1)
		require.Equal(k, "released", string(again[0].Value))
	})
}

// Records are acknowledged while their renewal waits to be sent. The renewal leaves them
// out: a broker rejects a request that names an offset twice.
func TestAcknowledgedBeforeRenewalIsSent(t *testing.T) {
	t.Parallel()
	for name, second := range map[string]func(*shareconsumer.Consumer, []*shareconsumer.Record){
		"all":  func(c *shareconsumer.Consumer, recs []*shareconsumer.Record) { c.MarkAcks(kgo.AckAccept, recs...) },
		"some": func(c *shareconsumer.Consumer, recs []*shareconsumer.Record) { c.MarkAcks(kgo.AckAccept, recs[1]) },
	} {
		t.Run(name, func(t *testing.T) {
			each(t, func(k *kit) {
				if k.old() {
					return // no renewals
				}
				k.write("a", "b", "c")
				c := k.consumer()
				recs := k.poll(c, 3)
				held := k.inject(kmsg.ShareAcknowledge, faultnet.DelayRequest, 1, 0)
				c.MarkAcks(kgo.AckRenew, recs...) // sent immediately
				require.NoError(k, held.WaitHits(k.Ctx(), 1))
				c.MarkAcks(kgo.AckRenew, recs...) // waits behind it
				second(c, recs)
				held.Release()
				rs, err := c.FlushAcks(k.Ctx())
				require.NoError(k, err)
				for _, r := range rs {
					if r.Status == kgo.AckAccept {
						require.NoError(k, r.Err)
					}
				}
				c.MarkAcks(kgo.AckAccept, recs...)
				k.flush(c)
			})
		})
	}
}

// Records of one fetch have locks that end at different times. Their marks have results
// of their own.
func TestMarksOfDifferentLocks(t *testing.T) {
	follower(t, func(k *kit) {
		k.write("a", "b")
		c, told := k.consumerWithResults()
		recs := k.poll(c, 2)
		k.config("share.record.lock.duration.ms", "60000")
		require.NoError(k, c.Renew(k.Ctx(), recs[0]))
		k.over(recs[1])
		require.True(k, recs[0].AcquisitionDeadline().After(time.Now()))
		c.MarkAcks(kgo.AckAccept, recs...)
		rs := k.flushed(c, told)
		require.Len(k, rs, 2)
		for _, r := range rs {
			if r.First == recs[0].Offset {
				require.NoError(k, r.Err, "it is held")
			}
		}
	})
}

// A leader rejects acknowledgements and a renewal together. Close sends the
// acknowledgements again, and no renewal.
func TestCloseWithARenewalAmongRejected(t *testing.T) {
	follower(t, func(k *kit) {
		k.write("late")
		c := k.consumer()
		late := k.poll(c, 1)[0]
		k.config("share.record.lock.duration.ms", "60000")
		k.write("good", "renewed")
		good := k.poll(c, 2)
		require.Equal(k, "good", string(good[0].Value))
		k.over(late)
		held := k.inject(kmsg.ShareAcknowledge, faultnet.Delay, 1, 0)
		late.Ack(kgo.AckAccept)
		good[0].Ack(kgo.AckAccept)
		good[1].Ack(kgo.AckRenew)
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		before := k.Requests(kmsg.ShareAcknowledge)
		done := make(chan error, 1)
		go func() { done <- c.Close(context.Background()) }()
		require.Eventually(k, func() bool {
			_, err := c.Poll(k.Ctx(), 1)
			return err != nil
		}, 30*time.Second, time.Millisecond, "Close has begun")
		held.Release()
		require.ErrorIs(k, <-done, kerr.InvalidRecordState, "the late one's result")
		require.LessOrEqual(k, k.Requests(kmsg.ShareAcknowledge)-before, 5, "no spin")
		other := k.consumer()
		again := values(k.poll(other, 2))
		require.Equal(k, map[string]int{"late": 1, "renewed": 1}, again, "good is accepted")
	})
}

// The group's settings forbid renewals. Renew returns that, AutoRenew logs it once, and
// the lock lasts as long as the record says.
func TestRenewalsForbidden(t *testing.T) {
	t.Parallel()
	k := sharedKafkaKit(t, backends[1])
	k.config("share.record.lock.duration.ms", "6000")
	k.config("share.renew.acknowledge.enable", "false")
	k.write("a", "b")
	log := new(testkit.Log)
	k.nc = k.Client(kgo.WithLogger(log))
	c := k.consumer(shareconsumer.AutoRenew())
	recs := k.poll(c, 2)
	until := recs[0].AcquisitionDeadline()
	err := c.Renew(k.Ctx(), recs[0])
	require.ErrorIs(t, err, kerr.InvalidRecordState)
	require.ErrorContains(t, err, "forbid renewals")
	c.MarkAcks(kgo.AckRenew, recs[0])
	recs[1].Ack(kgo.AckAccept)
	rs, err := c.FlushAcks(k.Ctx())
	require.NoError(t, err)
	for _, r := range rs {
		require.Equal(t, r.Status == kgo.AckRenew, r.Err != nil, "%v: the locks stand", r)
	}
	again := k.poll(c, 1)[0]
	require.Equal(t, "a", string(again.Value))
	require.False(t, time.Now().Before(until), "not before the end of its lock")
	require.Equal(t, until, recs[0].AcquisitionDeadline())
	require.Equal(t, 1, log.Count("WARN", "locks cannot be renewed", k.group, "share.renew.acknowledge.enable"))
}
