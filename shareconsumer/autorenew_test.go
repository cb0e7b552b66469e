package shareconsumer_test

import (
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

// lives waits until the lock of a record has been prolonged twice.
func (k *kit) lives(r *shareconsumer.Record, why string) {
	k.Helper()
	for range 2 {
		at := r.AcquisitionDeadline()
		require.Eventually(k, func() bool { return r.AcquisitionDeadline().After(at) }, time.Until(at)+10*time.Second, 5*time.Millisecond, why)
		require.True(k, at.After(time.Now()), "in time")
	}
}

// A handler takes longer than the lock. AutoRenew keeps the record from other members.
// Where brokers have no renewals, another member gets it.
func TestAutoRenew(t *testing.T) {
	each(t, func(k *kit) {
		const lock = 3 * time.Second // a renewal may be late by a third of it
		k.Topic += "-one"            // of which both members have the only partition
		testkit.CreateTopic(k, k.raw, k.Topic, 1, -1, nil)
		c := k.consumer(shareconsumer.AutoRenew())
		r := k.locked(c, lock, "slow")
		first, counted := r.AcquisitionDeadline(), r.DeliveryCount()
		other := k.consumer()
		if k.old() {
			again := k.poll(other, 1)[0]
			require.Equal(k, counted+1, again.DeliveryCount())
			r.Ack(kgo.AckAccept)
			rs, err := c.FlushAcks(k.Ctx())
			require.NoError(k, err)
			require.ErrorIs(k, rs.FirstErr(), kerr.InvalidRecordState)
			again.Ack(kgo.AckAccept)
			k.flush(other)
			return
		}
		k.nothing(other, 2*lock+lock/4)
		require.True(k, r.AcquisitionDeadline().After(first.Add(lock)))
		require.Equal(k, counted, r.DeliveryCount())
		r.Ack(kgo.AckAccept)
		k.flush(c)
	})
}

// The application renews one record of a fetch. AutoRenew still renews the others in
// time.
func TestAutoRenewAfterARenewalByHand(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "3000")
		k.write("a", "b")
		c := k.consumer(shareconsumer.AutoRenew())
		recs := k.poll(c, 2)
		half := recs[0].AcquisitionDeadline().Add(-1500 * time.Millisecond)
		k.until(half, "before the automatic renewal")
		require.NoError(k, c.Renew(k.Ctx(), recs[0]))
		require.True(k, recs[0].AcquisitionDeadline().After(recs[1].AcquisitionDeadline()))
		k.lives(recs[1], "the other one is renewed")
	})
}

// A transaction stages one of the records that a renewal is for, before the renewal
// arrives. The others are renewed without it.
func TestAutoRenewBesideATransaction(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "3000")
		k.write("a", "b", "c")
		c := k.consumer(shareconsumer.AutoRenew())
		recs := k.poll(c, 3)
		s := k.session("id-" + k.group)
		require.NoError(k, s.Begin(k.Ctx()))
		held := k.inject(kmsg.ShareAcknowledge, faultnet.DelayRequest, 1, 0)
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		k.stage(c, s, recs[0])
		held.Release()
		require.NoError(k, s.Commit(k.Ctx()))
		k.lives(recs[1], "the others are renewed")
		c.MarkAcks(kgo.AckAccept, recs[1:]...)
		k.flush(c)
	})
}

// An abort returns a record when its renewal is overdue. It is renewed immediately.
func TestAutoRenewAfterALateAbort(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "1500")
		k.write("a")
		c := k.consumer(shareconsumer.AutoRenew())
		r := k.poll(c, 1)[0]
		s := k.session("id-" + k.group)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, r)
		late := r.AcquisitionDeadline().Add(-400 * time.Millisecond)
		k.until(late, "two thirds are over")
		require.NoError(k, s.Abort(k.Ctx()))
		k.lives(r, "it is ours again")
	})
}

// The group's lock duration becomes shorter. Later renewals keep to the new one.
func TestAutoRenewWithAShorterLock(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "3000")
		k.write("a")
		c := k.consumer(shareconsumer.AutoRenew())
		r := k.poll(c, 1)[0]
		k.config("share.record.lock.duration.ms", "1500")
		renewals := k.Requests(kmsg.ShareAcknowledge)
		for range 2 {
			k.lives(r, "it is renewed")
		}
		require.Less(k, k.Requests(kmsg.ShareAcknowledge)-renewals, 15, "and not all the time")
	})
}

// A broker without renewals is reported once. After its upgrade, locks are renewed from
// the next share session on.
func TestRenewsAfterUpgrade(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "3000")
		old := k.edit(kmsg.ApiVersions, func(_ kmsg.Request, resp kmsg.Response) {
			keys := resp.(*kmsg.ApiVersionsResponse).ApiKeys
			for i := range keys {
				if keys[i].ApiKey == int16(kmsg.ShareFetch) || keys[i].ApiKey == int16(kmsg.ShareAcknowledge) {
					keys[i].MaxVersion = 1
				}
			}
		})
		k.nc = k.Client() // one that has heard nothing yet
		told := make(chan struct{}, 10)
		c := k.consumer(shareconsumer.AutoRenew(), shareconsumer.OnNoRenewals(func(error) { told <- struct{}{} }))
		k.write("a")
		k.poll(c, 1)
		select {
		case <-told:
		case <-k.Ctx().Done():
			require.Fail(k, "nothing is told")
		}
		old.Remove()
		require.NoError(k, k.emb.KillNode(0))
		require.NoError(k, k.emb.RestartNode(0))
		k.write("b")
		r := k.poll(c, 1)[0]
		first := r.AcquisitionDeadline()
		require.Eventually(k, func() bool { return r.AcquisitionDeadline().After(first) }, 30*time.Second, 5*time.Millisecond, "renewed")
		require.Empty(k, told)
	})
}
