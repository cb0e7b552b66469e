package shareconsumer_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// The broker has forgotten the share session. Each acknowledgement fails once, none is in
// the first request of the next session, and the consumer continues.
func TestSessionForgotten(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(9)
		sent := k.ackedIn()
		var told results
		c := k.consumer(told.opt())
		recs := k.poll(c, 9)
		begun, _ := sent(0)
		c.MarkAcks(kgo.AckAccept, recs[:3]...)
		lost := k.inject(kmsg.ShareAcknowledge, faultnet.Answer, 1, kerr.ShareSessionNotFound.Code)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.ErrorIs(k, rs.FirstErr(), kerr.ShareSessionNotFound)
		require.Equal(k, 1, lost.Hits())
		c.MarkAcks(kgo.AckAccept, recs[3:]...) // what was not marked then is not held any more either
		_, err = c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		all, good := told.count()
		require.Equal(k, []int{9, 0}, []int{all, good}, "every acknowledgement has one result")
		k.produce(1)
		k.poll(c, 1)
		again, acks := sent(0)
		require.Equal(k, begun+1, again, "a session was begun again")
		require.Zero(k, acks, "acknowledgements in a first request")
	})
}

// The broker has forgotten the share session, and no partition has a leader for a while.
// Marks fail immediately, FlushAcks does not wait for leaders, and the consumer continues when
// there are some.
func TestSessionForgottenWhileNobodyLeads(t *testing.T) {
	each(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "5000")
		k.produce(9)
		sent := k.ackedIn()
		var told results
		c := k.consumer(told.opt())
		recs := k.poll(c, 9)
		c.MarkAcks(kgo.AckAccept, recs[:3]...)
		leaderless := k.edit(kmsg.Metadata, func(_ kmsg.Request, resp kmsg.Response) {
			for _, rt := range resp.(*kmsg.MetadataResponse).Topics {
				for i := range rt.Partitions {
					rt.Partitions[i].Leader, rt.Partitions[i].ErrorCode = -1, kerr.LeaderNotAvailable.Code
				}
			}
		})
		lost := k.inject(kmsg.ShareFetch, faultnet.Answer, 1, kerr.ShareSessionNotFound.Code)
		cut := k.inject(kmsg.ShareFetch, faultnet.CutBefore, 1, 0)
		fetches, acks := k.rest(c, 1500*time.Millisecond)
		require.Equal(k, []int{1, 1}, []int{lost.Hits(), cut.Hits()})
		require.Equal(k, 2, fetches, "no leader, no fetch")
		require.Zero(k, acks)
		require.Less(k, leaderless.Hits(), 40, "no spin")
		c.MarkAcks(kgo.AckAccept, recs[3:]...)
		_, err := c.FlushAcks(k.Within(10 * time.Second)) // the leaders stay away for longer
		require.NoError(k, err)
		all, good := told.count()
		require.Equal(k, 9, all, "every acknowledgement has one result")
		require.Zero(k, good)
		leaderless.Remove()
		again := k.poll(c, 9)
		require.Equal(k, values(recs), values(again))
		c.MarkAcks(kgo.AckAccept, again...)
		k.flush(c)
		_, acks = sent(0)
		require.Zero(k, acks, "acknowledgements in a first request")
	})
}

// Records are marked during a fetch whose connection then breaks. Each mark fails once and is
// not sent in the next session. The records are redelivered long before their locks would
// expire, because the consumer opens the next session only after the broker has detected the
// disconnect.
func TestMarkedWhileTheConnectionBreaks(t *testing.T) {
	each(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "60000")
		k.produce(6)
		var told results
		c := k.consumer(told.opt())
		recs := k.poll(c, 6)
		sent := k.acksSent()
		k.inject(kmsg.ShareFetch, faultnet.Delay, 1, 0) // until its connection is gone
		ctx, cancel := context.WithCancel(k.Ctx())
		polling := k.polling(ctx, c, 6)
		require.NoError(k, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
			return slices.ContainsFunc(log, func(r faultnet.Request) bool { return r.Action == faultnet.Delay && r.Delivered })
		}))
		c.MarkAcks(kgo.AckAccept, recs...)
		k.Net.DownAll()
		k.Net.UpAll()
		got := <-polling
		require.NoError(k, got.err)
		again := got.Records
		cancel()
		all, good := told.count()
		require.Equal(k, []int{6, 0}, []int{all, good})
		require.Empty(k, sent())
		again = append(again, k.poll(c, 6-len(again))...)
		require.Equal(k, values(recs), values(again))
		c.MarkAcks(kgo.AckAccept, again...)
		k.flush(c)
		all, good = told.count()
		require.Equal(k, []int{12, 6}, []int{all, good})
		require.NoError(k, c.Close(k.Ctx()))
		all, good = told.count()
		require.Equal(k, []int{12, 6}, []int{all, good})
	})
}

// The broker returns INVALID_SHARE_SESSION_EPOCH and has the locks. The consumer begins
// another share session, and can still acknowledge its records.
func TestLocksOutlastAnInvalidSessionEpoch(t *testing.T) {
	each(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "60000") // longer than any wait here
		k.produce(9)
		sent := k.ackedIn()
		var told results
		c := k.consumer(told.opt())
		recs := k.poll(c, 9)
		begun, _ := sent(0)
		c.MarkAcks(kgo.AckAccept, recs[:3]...)
		rejected := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareAcknowledge), Node: faultnet.Any, Action: faultnet.Rewrite, EditRequest: atAnotherEpoch})
		k.flush(c)
		require.Equal(k, 1, rejected.Hits())
		c.MarkAcks(kgo.AckAccept, recs[3:8]...)
		k.flush(c)
		all, good := told.count()
		require.Equal(k, []int{8, 8}, []int{all, good})
		again, acks := sent(0)
		require.Equal(k, begun+1, again, "one more session was begun")
		require.Zero(k, acks, "acknowledgements in a first request")
		require.NoError(k, c.Close(k.Ctx()))
		require.Equal(k, values(recs[8:]), values(k.poll(k.consumer(), 1)))
	})
}

// A broker forgets each share session immediately, or after its first request. The consumer
// pauses before it begins another one.
func TestLostSessionsDoNotSpin(t *testing.T) {
	t.Parallel()
	for _, epoch := range []int32{0, 1} {
		t.Run(fmt.Sprintf("at epoch %d", epoch), func(t *testing.T) {
			embedded(t, func(k *kit) {
				bad := k.Net.Inject(faultnet.Fault{
					Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.ShareSessionNotFound.Code,
					Match: decoded(func(r *kmsg.ShareFetchRequest) bool { return r.ShareSessionEpoch == epoch }),
				})
				c := k.consumer(shareconsumer.MaxWait(0))
				k.idle(c, 2*time.Second)
				require.Greater(k, bad.Hits(), 3)
				require.Less(k, bad.Hits(), 20, "no spin")
				bad.Remove()
				k.produce(1)
				k.poll(c, 1)
			})
		})
	}
}

// A leader takes no more share sessions. Poll says so, and the consumer continues when
// there is room.
func TestSessionLimit(t *testing.T) {
	t.Parallel()
	for _, b := range backends[:2] {
		t.Run(b.Name, func(t *testing.T) {
			const limit = "group.share.max.share.sessions"
			onOwn(t, b, limit+"=1\ngroup.share.max.size=1", func(k *kit) {
				first := k.consumer()
				k.write("0")
				k.poll(first, 1)
				k.group += "-second" // a broker's limit is not below that of a group's members
				k.config("share.auto.offset.reset", "earliest")
				second := k.consumer()
				k.write("1")
				for range 3 {
					b, err := second.Poll(k.Ctx(), 1)
					require.ErrorIs(k, err, kerr.ShareSessionLimitReached)
					require.Empty(k, b.Records)
				}
				require.Less(k, k.Requests(kmsg.ShareFetch), 60, "no spin")
				require.NoError(k, first.Close(k.Ctx()))
				ctx := k.Ctx()
				got := make(map[string]int)
				for len(got) < 2 {
					b, err := second.Poll(ctx, 2)
					if err != nil {
						require.ErrorIs(k, err, kerr.ShareSessionLimitReached)
					}
					for _, r := range b.Records {
						got[string(r.Value)]++
						r.Ack(kgo.AckAccept)
					}
				}
				k.flush(second)
				require.NoError(k, second.Close(context.Background()))
			}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{limit: "1"})))
		})
	}
}

// Brokers close idle connections, and the locks are lost with them. A consumer that holds
// records sends a request now and then.
func TestHoldingKeepsTheConnectionAlive(t *testing.T) {
	follower(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "1800000")
		k.write("a")
		c := k.consumer()
		r := k.poll(c, 1)[0]
		before := k.Requests(kmsg.ShareAcknowledge)
		k.emb.Advance(2 * time.Minute)
		c.ResumeFetchTopics() // has the consumer look at the clock, which its timer does else
		require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareAcknowledge), before+1))
		r.Ack(kgo.AckAccept)
		k.flush(c)
	})
}
