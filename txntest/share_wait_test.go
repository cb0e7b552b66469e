package txntest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// waiting sends a fetch that waits for up to 20 s. result returns the acquired
// records.
func (s *sharer) waiting() (result func(why string) []got) {
	s.t.Helper()
	responses := make(chan *kmsg.ShareFetchResponse, 1)
	req := s.newFetch(s.next)
	s.next++
	req.MaxWaitMillis = 20_000
	ctx := s.ctx()
	go func() {
		defer close(responses)
		if resp, err := s.cl.Broker(s.node).Request(ctx, req); err == nil {
			responses <- resp.(*kmsg.ShareFetchResponse)
		}
	}()
	return func(why string) []got {
		s.t.Helper()
		select {
		case resp, ok := <-responses:
			require.True(s.t, ok)
			require.Zero(s.t, resp.ErrorCode)
			return split(acquired(resp))
		case <-time.After(15 * time.Second):
			s.t.Fatal("the fetch does not notice: " + why)
			return nil
		}
	}
}

// A fetch waits until there are records or it times out.
func TestShareFetchWaits(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		require.Empty(t, a.fetch())
		result := a.waiting()
		be.produce("0")
		require.Equal(t, []got{{0, 0, 0, 1}}, result("produced"))
		start := time.Now()
		require.Empty(t, a.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 300 }))
		require.GreaterOrEqual(t, time.Since(start), 250*time.Millisecond)
	})
}

// If another connection uses the session, the waiting fetch fails.
func TestShareSessionIsUsedWhileItsFetchWaits(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		req := a.newFetch(a.next)
		req.MaxWaitMillis = 20_000
		a.next++
		responses := make(chan int16, 1)
		ctx := a.ctx()
		go func() {
			defer close(responses)
			if resp, err := a.cl.Broker(a.node).Request(ctx, req); err == nil {
				responses <- resp.(*kmsg.ShareFetchResponse).ErrorCode
			}
		}()
		other := *a
		other.connect()
		require.Eventually(t, func() bool {
			code := other.tryAck(a.next, false, acks(a, one(0, accept))).ErrorCode
			require.Contains(t, []int16{0, kerr.InvalidShareSessionEpoch.Code}, code) // the fetch may be behind
			return code == 0
		}, 10*time.Second, time.Millisecond, "the next epoch is rejected")
		other.next++
		be.produce("1")
		code, ok := <-responses
		require.True(t, ok)
		require.Equal(t, kerr.InvalidShareSessionEpoch.Code, code)
	})
}

// Kafka 4.4.0 responds to the waiting fetch only when it times out.
func TestShareFetchGetsReleasedRecords(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
	a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	require.Empty(t, b.fetch())
	for i, tt := range []struct {
		why  string
		give func()
	}{
		{"released", func() { require.Zero(t, a.ack(one(0, release))) }},
		{"released by a fetch", func() {
			a.fetch(func(req *kmsg.ShareFetchRequest) {
				b := kmsg.NewShareFetchRequestTopicPartitionAcknowledgementBatch()
				b.FirstOffset, b.LastOffset, b.AcknowledgeTypes = 1, 1, []int8{release}
				req.Topics[0].Partitions[0].AcknowledgementBatches = append(req.Topics[0].Partitions[0].AcknowledgementBatches, b)
				req.ForgottenTopicsData = []kmsg.ShareFetchRequestForgottenTopicsData{{TopicID: a.id, Partitions: []int32{0}}}
			})
		}},
		{"expired", func() { c.Advance(time.Minute) }},
		{"lost", func() { c.LoseShareState("g") }},
		{"the session ended", func() { require.Zero(t, a.tryAck(-1, false).ErrorCode); a.next = 0 }},
		{"the connection dropped", a.cl.Close},
	} {
		offset := int64(i)
		produceTo(t, c.Opts(), "t", 0, "x")
		require.Equal(t, []got{{0, offset, offset, 1}}, a.await(), tt.why)
		result := b.waiting()
		awaitFetches(t, c, 1)
		tt.give()
		require.Equal(t, []got{{0, offset, offset, 2}}, result(tt.why))
		require.Zero(t, b.ack(one(offset, accept)))
	}
}

func TestShareSessionIsReplacedWhileItsFetchWaits(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	a := shareOn(t, c.Opts(), 0, "g", "t")
	require.Empty(t, a.fetch())
	other := *a
	other.connect()
	other.next = 0
	done := make(chan *kmsg.ShareFetchResponse, 1)
	req := a.newFetch(a.next)
	req.MaxWaitMillis = 60_000
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	go func() {
		resp, _ := a.cl.Broker(a.node).Request(ctx, req)
		r, _ := resp.(*kmsg.ShareFetchResponse)
		done <- r
	}()
	awaitFetches(t, c, 1)
	require.Empty(t, other.fetch())
	produceTo(t, c.Opts(), "t", 0, "0")
	require.NotEmpty(t, other.await())
	resp := <-done
	require.NotNil(t, resp)
	require.Empty(t, acquired(resp))
}

// awaitFetches waits until n fetches are waiting.
func awaitFetches(t *testing.T, c *txntest.Cluster, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return c.WaitingFetches() == n }, 10*time.Second, time.Millisecond, "the fetch does not wait")
}

// Every kind of Produce wakes a waiting fetch.
func TestShareFetchGetsNewRecords(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t", "other"))
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"})
	a := shareOn(t, c.Opts(), 0, "g", "t")
	require.Empty(t, a.fetch())
	r := newRaw(t, c, "id")
	plain := func(version, acks int16, topic string) {
		req := kmsg.NewPtrProduceRequest()
		req.Acks, req.TimeoutMillis = acks, 1000
		rt := kmsg.NewProduceRequestTopic()
		rt.Topic = topic
		if version >= 13 {
			rt.TopicID = a.id
		}
		rp := kmsg.NewProduceRequestTopicPartition()
		rp.Records = plainBatch("x")
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		if acks == 0 {
			conn := dialNode(t, c, 0)
			req.Version = version
			conn.send(1, req)
			return
		}
		resp := r.call(capped{req, version}).(*kmsg.ProduceResponse)
		require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
	}
	o, next := r.init(), int64(0)
	for _, tt := range []struct {
		name  string
		write func()
	}{
		{"by name", func() { plain(9, 1, "t") }},
		{"by ID", func() { plain(13, 1, "") }},
		{"with acks=0", func() { plain(9, 0, "t") }},
		{"in a transaction, committed", func() {
			r.work(o, 0, "x", 5)
			awaitFetches(t, c, 1) // again: it is not committed
			_, o = r.endTxnUntilDone(o, true, 5)
		}},
		{"in a transaction before TV2", func() {
			r.work(o, 0, "x", 4)
			awaitFetches(t, c, 1) // again: it is not committed
			code, _ := r.endTxnUntilDone(o, true, 4)
			require.Zero(t, code)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			result := a.waiting()
			awaitFetches(t, c, 1)
			plain(9, 1, "other")
			tt.write()
			all := result(tt.name)
			require.NotEmpty(t, all)
			require.Equal(t, next, all[0].first)
			for _, g := range all {
				require.Zero(t, a.ack(one(g.first, accept)))
				next = g.first + 1
			}
			for _, g := range split(a.fetch()) { // a marker may come behind
				require.Zero(t, a.ack(one(g.first, gap)))
				next = g.first + 1
			}
		})
	}
}

func TestShareFetchLearnsOfANewLeader(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(2), txntest.SeedTopics(1, "t"))
	require.NoError(t, c.MoveLeader("t", 0, 0))
	a := shareOn(t, c.Opts(), 0, "g", "t")
	require.Empty(t, a.fetch())
	startFetch := func() <-chan *kmsg.ShareFetchResponse {
		req := a.newFetch(a.next)
		a.next++
		req.MaxWaitMillis = 20_000
		responses := make(chan *kmsg.ShareFetchResponse, 1)
		ctx := a.ctx()
		go func() {
			defer close(responses)
			if resp, err := a.cl.Broker(0).Request(ctx, req); err == nil {
				responses <- resp.(*kmsg.ShareFetchResponse)
			}
		}()
		awaitFetches(t, c, 1)
		return responses
	}
	code := func(responses <-chan *kmsg.ShareFetchResponse) kmsg.ShareFetchResponseTopicPartition {
		select {
		case resp := <-responses:
			require.NotNil(t, resp)
			require.Zero(t, resp.ErrorCode)
			return resp.Topics[0].Partitions[0]
		case <-time.After(10 * time.Second):
			t.Fatal("the fetch does not notice")
			return kmsg.ShareFetchResponseTopicPartition{}
		}
	}
	responses := startFetch()
	require.NoError(t, c.MoveLeader("t", 0, 1))
	p := code(responses)
	require.Equal(t, kerr.NotLeaderForPartition.Code, p.ErrorCode)
	require.EqualValues(t, 1, p.CurrentLeader.LeaderID)

	require.NoError(t, c.MoveLeader("t", 0, 0))
	require.Empty(t, a.fetch())
	responses = startFetch()
	_, err := kadm.NewClient(a.cl).DeleteTopics(a.ctx(), "t")
	require.NoError(t, err)
	require.Equal(t, kerr.UnknownTopicID.Code, code(responses).ErrorCode)
}

// The first locked record is far behind the last. The group gets no more until it is
// acknowledged.
func TestShareGroupLocksLimitedOffsets(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"),
		txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": "3"})))
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
	a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	produceTo(t, c.Opts(), "t", 0, "0", "1", "2", "3")
	require.Len(t, split(a.fetch()), 3)
	require.Zero(t, a.ack(one(1, accept), one(2, accept)))
	require.Empty(t, b.fetch())
	result := b.waiting()
	awaitFetches(t, c, 1)
	require.Zero(t, a.ack(one(0, accept)))
	require.Equal(t, []got{{0, 3, 3, 1}}, result("the window is free"))
}
