package txntest_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// topicID returns the ID of the topic as the node knows it, or zero.
func (g *testGroup) topicID() [16]byte {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &g.topic}}
	return g.call(req).(*kmsg.MetadataResponse).Topics[0].TopicID
}

func (g *testGroup) deleteTopic() {
	_, err := kadm.NewClient(g.cl).DeleteTopic(g.t.Context(), g.topic)
	require.NoError(g.t, err)
	g.await("the topic is deleted and its offset is dropped", func() bool { return g.topicID() == [16]byte{} && g.offset() == -1 })
}

func (g *testGroup) recreateTopic() { createTopic(g.t, g.opts, g.topic) }

// offset returns the committed offset, or -1.
func (g *testGroup) offset() int64 {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group, req.Topics = g.name, []kmsg.OffsetFetchRequestTopic{{Topic: g.topic, Partitions: []int32{0}}}
	return g.call(capped{req, 7}).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].Offset
}

func (g *testGroup) commitWithoutTxn(offset int64) {
	var offsets kadm.Offsets
	offsets.AddOffset(g.topic, 0, offset, -1)
	admin, err := kadm.NewOptClient(g.opts...) // a new client, without the old topic ID
	require.NoError(g.t, err)
	defer admin.Close()
	require.NoError(g.t, admin.CommitAllOffsets(g.t.Context(), g.name, offsets))
}

func TestDeletingATopicDropsItsOffsets(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name          string
		before, after func(*testGroup) // the commit of a transaction with offset 7
		want          int64
	}{
		{"committed", func(*testGroup) {}, func(g *testGroup) { g.deleteTopic(); g.recreateTopic() }, -1},
		{"pending, recreated after the commit", (*testGroup).deleteTopic, (*testGroup).recreateTopic, -1},
		{"pending, recreated before the commit", func(g *testGroup) { g.deleteTopic(); g.recreateTopic() }, func(*testGroup) {}, -1},
		{"pending, and the new topic has an offset", func(g *testGroup) { g.deleteTopic(); g.recreateTopic(); g.commitWithoutTxn(2) }, func(*testGroup) {}, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			onGroupBackends(t, func(t *testing.T, g *testGroup) {
				g.commitWithoutTxn(5)
				o := g.init()
				require.Zero(t, commitOffset(g.raw, o, 5, 7))
				c.before(g)
				for range 2 { // the second succeeds once the markers are written
					code, _ := g.endTxnUntilDone(o, true, 5)
					require.Zero(t, code)
				}
				c.after(g)
				require.Equal(t, c.want, g.offset())
			})
		})
	}
}

func TestTxnOffsetCommitWithAStaleTopicID(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		o := g.init()
		commit := func(id [16]byte, offset int64) int16 {
			req := kmsg.NewPtrTxnOffsetCommitRequest()
			req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = g.id, o.id, o.epoch, g.name
			req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{TopicID: id, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset}}}}
			resp := g.call(req).(*kmsg.TxnOffsetCommitResponse)
			require.EqualValues(t, 6, resp.Version)
			return resp.Topics[0].Partitions[0].ErrorCode
		}
		old := g.topicID()
		g.commitWithoutTxn(5)
		require.Zero(t, commit(old, 7))
		g.deleteTopic()
		g.recreateTopic()
		require.Zero(t, commit(g.topicID(), 1))
		require.Equal(t, kerr.UnknownTopicID.Code, commit(old, 8))
		code, _ := g.endTxnUntilDone(o, true, 5)
		require.Zero(t, code)
		g.await("the new topic's offset is committed", func() bool { return g.offset() == 1 })
	})
}

// spinBreaker counts Fetch requests, and slows down a client that spins so that the test ends.
type spinBreaker struct{ fetches atomic.Int64 }

const spinningFetches = 500

func (s *spinBreaker) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Fetch) && s.fetches.Add(1) > spinningFetches {
		time.Sleep(time.Second) // the bubble's clock
	}
}

func TestFetchingADeletedTopicLetsTheClockAdvance(t *testing.T) {
	t.Parallel()
	for name, recreate := range map[string]bool{"deleted": false, "recreated": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := oneNode(t, txntest.InMemory(), txntest.SeedTopics(1, "other"))
				var breaker spinBreaker
				cl := kgoClient(t, c, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t", "other"), kgo.WithHooks(&breaker))
				produceTo(t, c.Opts(), "t", 0, "x")
				require.Len(t, cl.PollFetches(t.Context()).Records(), 1)
				time.Sleep(time.Second) // the bubble's clock
				_, err := kadm.NewClient(kgoClient(t, c)).DeleteTopic(t.Context(), "t")
				require.NoError(t, err)
				if recreate {
					createTopic(t, c.Opts(), "t")
				}
				time.Sleep(10 * time.Second) // the bubble's clock
				require.Less(t, breaker.fetches.Load(), int64(spinningFetches))
				produceTo(t, c.Opts(), "other", 0, "y")
				for ctx := ctxOf(t); len(cl.PollFetches(ctx).Records()) == 0; {
					require.NoError(t, ctx.Err())
				}
			})
		})
	}
}

// kfake's methods block forever once it is closed.
func TestResumingStalledOffsetsAfterClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory())
		g := &testGroup{newRaw(t, c, "id"), c.Opts(), "g-id"}
		g.commitWithoutTxn(5)
		o := g.init()
		require.Zero(t, commitOffset(g.raw, o, 5, 7))
		g.deleteTopic()
		defer c.StallMarkers()()
		code, _ := g.endTxn(o, true, 5)
		require.Zero(t, code)
		c.Close()
	})
}
