package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnsession"
)

// pinned returns metadata of the group "g" with the current ID of the topic.
func (k *kit) pinned() txnsession.GroupMetadata {
	k.Helper()
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &k.Topic}}
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	require.NoError(k, err)
	require.NotZero(k, resp.Topics[0].TopicID)
	return txnsession.Unfenced(k.mark + "g").WithTopicIDs(map[string][16]byte{k.Topic: resp.Topics[0].TopicID})
}

func (k *kit) deleteTopic() {
	k.Helper()
	_, err := kadm.NewClient(k.raw).DeleteTopic(k.Ctx(), k.Topic)
	require.NoError(k, err)
}

func (k *kit) recreateTopic() {
	k.Helper()
	k.deleteTopic()
	if k.Kafka != nil {
		req := kmsg.NewPtrMetadataRequest()
		req.Topics = []kmsg.MetadataRequestTopic{{Topic: &k.Topic}}
		require.Eventually(k, func() bool {
			resp, err := req.RequestWith(k.Ctx(), k.raw)
			return err == nil && resp.Topics[0].ErrorCode == kerr.UnknownTopicOrPartition.Code
		}, time.Minute, 10*time.Millisecond, "the broker drops the topic")
		ctx := k.Ctx()
		err := k.Kafka.CreateTopic(ctx, k.Topic, 4)
		for errors.Is(err, kerr.TopicAlreadyExists) && ctx.Err() == nil { // ZooKeeper keeps a deleted topic until its logs are gone
			err = k.Kafka.CreateTopic(ctx, k.Topic, 4)
		}
		require.NoError(k, err)
		return
	}
	_, err := kadm.NewClient(k.raw).CreateTopic(k.Ctx(), 4, 1, nil, k.Topic)
	require.NoError(k, err)
}

// groupOffset returns the offset of the group "g" in partition 0, or -1.
func (k *kit) groupOffset() int64 {
	k.Helper()
	offset, err := readback.GroupOffset(k.Ctx(), k.raw, k.mark+"g", k.Topic)
	require.NoError(k, err)
	return offset
}

// awaitGroupOffset waits for an offset. Kafka does not list a partition whose first offset
// is still waiting for its marker.
func (k *kit) awaitGroupOffset(want int64) {
	k.Helper()
	require.Eventually(k, func() bool { return k.groupOffset() == want }, time.Minute, 10*time.Millisecond, "the group has the offset")
}

// The offsets of a deleted topic would make the group skip records of its successor.
func TestOffsetsOfARecreatedTopic(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, k *kit) {
		k.produceOutside(k.Topic, 0, "old")
		cl := k.member(kgo.ConsumerGroup(k.mark + "g"))
		polled := txnsession.PolledBy(cl, cl.PollRecords(k.Ctx(), 1))
		if k.Kafka != nil && !kafkatest.Latest().Has(kafkatest.FetchTopicIDs) {
			topics, err := kadm.NewClient(k.raw).ListTopics(k.Ctx(), k.Topic)
			require.NoError(t, err)
			polled.Group = polled.Group.WithTopicIDs(map[string][16]byte{k.Topic: topics[k.Topic].ID})
		}
		k.recreateTopic()
		k.produceOutside(k.Topic, 0, "new")

		s := k.begun("id")
		err := s.SendOffsets(k.Ctx(), polled.Offsets, polled.Group)
		require.ErrorIs(t, err, txnsession.ErrTopicRecreated)
		require.True(t, txnsession.IsAbortable(err) && !txnsession.NeverSent(err), "%v", err)
		require.ErrorContains(t, err, k.Topic)
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		require.NoError(t, s.Abort(k.Ctx()))
		require.EqualValues(t, -1, k.groupOffset())

		cl.PurgeTopicsFromConsuming(k.Topic) // as the error says
		cl.AddConsumeTopics(k.Topic)
		require.Eventually(t, func() bool {
			fetches := cl.PollFetches(k.Ctx())
			polled = txnsession.PolledBy(cl, fetches)
			if fetches.NumRecords() == 0 {
				return false
			}
			require.Equal(t, "new", string(fetches.Records()[0].Value))
			require.NoError(t, s.Begin(k.Ctx()))
			if s.SendOffsets(k.Ctx(), polled.Offsets, polled.Group) != nil { // the purge causes rebalances
				require.NoError(t, s.Abort(k.Ctx()))
				polled.Rewind()
				return false
			}
			return true
		}, time.Minute, time.Millisecond, "the new topic's offsets are accepted")
		require.NoError(t, s.Commit(k.Ctx()))
		k.awaitGroupOffset(1)
	}
	each(t, test)
	t.Run("TV2 with v5", func(t *testing.T) {
		onTV2(t, func(t *testing.T, k *kit) {
			versions := kversion.Tip()
			versions.SetMaxKeyVersion(int16(kmsg.TxnOffsetCommit), 5)
			k.nc = k.client(kgo.MaxVersions(versions))
			test(t, k)
		})
	})
}

// TxnOffsetCommit v6 carries the IDs. Earlier versions need one Metadata request.
func TestRequestsForPinnedTopicIDs(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, group := k.begun("id"), k.pinned()
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), group))
		k.Net.Reset()
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), group))
		checks := 0
		for _, r := range k.Net.Log() {
			req, _ := r.Decode()
			if req, ok := req.(*kmsg.MetadataRequest); ok && len(req.Topics) > 0 {
				require.False(t, req.AllowAutoTopicCreation)
				checks++
			}
		}
		brokerHasV6 := !k.Lacks(kafkatest.OffsetTopicIDs)
		if brokerHasV6 && !k.old {
			require.Zero(t, checks)
		} else {
			require.Equal(t, 1, checks)
		}
		require.NoError(t, s.Commit(k.Ctx()))
		k.awaitGroupOffset(1)
	})
}

func TestRecreatedTopicIsNotRetried(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, group := k.begun("id"), k.pinned()
		k.recreateTopic()
		require.ErrorIs(t, s.SendOffsets(k.Ctx(), k.offsets(0), group), txnsession.ErrTopicRecreated)
		require.Equal(t, 1, k.Requests(kmsg.TxnOffsetCommit))
	})
}

func TestZeroTopicIDIsUnknown(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		group := txnsession.Unfenced("g").WithTopicIDs(map[string][16]byte{k.Topic: {}})
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), group))
		require.NoError(t, s.Commit(k.Ctx()))
		k.awaitGroupOffset(1)
	})
}

func TestOffsetsOfADeletedTopic(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, group := k.begun("id"), k.pinned()
		k.deleteTopic()
		err := s.SendOffsets(k.Ctx(), k.offsets(0), group)
		require.ErrorIs(t, err, kerr.UnknownTopicID)
		require.NotErrorIs(t, err, txnsession.ErrTopicRecreated)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
	})
}

// Before v6, the topic may change while the request is in flight.
func TestTopicChangesDuringSendOffsets(t *testing.T) {
	for name, c := range map[string]struct {
		fault  faultnet.Action
		change func(*kit)
		want   error
	}{
		"recreated before the request": {faultnet.DelayRequest, (*kit).recreateTopic, txnsession.ErrTopicRecreated},
		"deleted after the request":    {faultnet.Delay, (*kit).deleteTopic, kerr.UnknownTopicOrPartition},
	} {
		t.Run(name, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				s, group := k.begun("id"), k.pinned()
				held := k.inject(kmsg.TxnOffsetCommit, c.fault, 1, 0)
				done := make(chan error, 1)
				go func() { done <- s.SendOffsets(k.Ctx(), k.offsets(0), group) }()
				require.NoError(t, held.WaitHits(k.Ctx(), 1))
				if c.fault == faultnet.Delay {
					require.NoError(t, held.WaitApplied(k.Ctx()))
				}
				c.change(k)
				held.Release()
				err := <-done
				require.ErrorIs(t, err, c.want)
				require.True(t, txnsession.IsAbortable(err), "%v", err)
			})
		})
	}
}

// The offsets are in the transaction, but must not be committed unchecked.
func TestInterruptedTopicIDCheck(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, group := k.begun("id"), k.pinned()
		cut := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.Metadata), Node: faultnet.Any, Action: faultnet.CutBefore, Times: forever,
			Match: func(faultnet.Request) bool { return k.Requests(kmsg.TxnOffsetCommit) > 0 },
		})
		err := s.SendOffsets(k.until(cut, 1), k.offsets(0), group)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.False(t, txnsession.IsAbortable(err) || txnsession.NeverSent(err), "%v", err)
		require.ErrorIs(t, s.Commit(k.Ctx()), txnsession.ErrState)
		cut.Remove()
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), group))
		require.NoError(t, s.Commit(k.Ctx()))
	})
}
