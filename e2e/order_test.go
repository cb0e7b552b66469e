package e2e_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// These tests delay one request, and check that another one need not wait for it: when the
// call on session a has returned, the log has the delayed request without a response.

func TestEndTxnDoesNotWaitBehindProduce(t *testing.T) {
	both(t, 1, func(k *kit) {
		t := k.T
		nc := k.oneOfEach()
		a, b := k.pair(nc)
		held := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Delay})
		written := k.Requests(kmsg.Produce) // a's record, tries included
		k.producer(b).Produce(k.Ctx(), record(0, "b"), nil)
		k.waitDelivered(kmsg.Produce, written+1)

		require.NoError(t, a.Commit(k.Ctx()))
		require.True(t, k.last(kmsg.EndTxn, a.TransactionalID()).Served)
		require.Equal(t, 1, held.Hits())
		require.False(t, k.last(kmsg.Produce, "").Responded)

		held.Release()
		require.NoError(t, b.Commit(k.Ctx()))
		require.Equal(t, []string{"a", "b"}, testkit.Values(k.Committed()))
	})
}

// Here the broker itself holds back the producer: it is over its quota.
func TestEndTxnDoesNotWaitBehindAThrottledProducer(t *testing.T) {
	t.Parallel()
	k := onKafka(t, kafkatest.Latest(), 1)
	k.NewNet(faultnet.WithDataBodies())
	id := kafkatest.UniqueID(t)
	nc := k.Client(netclient.CoordinatorLanes(1), netclient.ProduceLanes(1), kgo.ClientID(id))
	a, b := k.pair(nc)
	k.quota(id, 1000)
	p := k.producer(b, kgo.ProducerBatchCompression(kgo.NoCompression()))
	for throttle := int32(0); throttle == 0; { // the quota takes a moment to be known
		require.NoError(t, p.ProduceSync(k.Ctx(), record(0, string(make([]byte, 100_000)))).FirstErr())
		resp, err := k.last(kmsg.Produce, "").DecodeResponse()
		require.NoError(t, err)
		throttle = resp.(*kmsg.ProduceResponse).ThrottleMillis
	}
	done := make(chan error, 1)
	p.Produce(k.Ctx(), record(0, "throttled"), func(_ *kgo.Record, err error) { done <- err })

	// Several commits give the throttled request time to be as far as it can.
	require.NoError(t, a.Commit(k.Ctx()))
	for range 20 {
		k.commitOffsets(a)
	}
	select {
	case err := <-done:
		require.Fail(t, "the producer was not held back", "%v", err)
	default:
	}
	nc.Close() // or b's record is waited for
	require.Error(t, <-done)
}

// commitOffsets commits a transaction that has a group's offset and no record.
func (k *kit) commitOffsets(s *txnsession.Session) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, s.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{
		k.Topic: {0: {Epoch: -1, Offset: 1}},
	}, txnsession.Unfenced(s.TransactionalID())))
	require.NoError(k, s.Commit(k.Ctx()))
}

// The producer has no connection yet, and its dial hangs.
func TestEndTxnDoesNotWaitBehindTheDialOfAProducer(t *testing.T) {
	t.Parallel()
	both(t, 1, func(k *kit) {
		t := k.T
		dialing, proceed := make(chan struct{}, 1), make(chan struct{}) // dials wait for proceed
		var holding atomic.Bool
		k.NewNet(faultnet.WithDialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if holding.Load() {
				select {
				case dialing <- struct{}{}:
				default:
				}
				select {
				case <-proceed:
				case <-ctx.Done():
				}
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		}))
		nc := k.oneOfEach()
		a, b := k.ready(nc), k.ready(nc)
		k.commitOffsets(a) // connects all that a needs
		require.NoError(t, b.Begin(k.Ctx()))
		_, err := door.Of(nc).Topic(k.Ctx(), k.Topic) // and what b needs, but for Produce
		require.NoError(t, err)

		holding.Store(true)
		k.producer(b).Produce(k.Ctx(), record(0, "b"), nil)
		select {
		case <-dialing:
		case <-k.Ctx().Done():
			require.Fail(t, "nobody dials")
		}
		for range 5 {
			k.commitOffsets(a)
		}
		require.Zero(t, k.Requests(kmsg.Produce))
		holding.Store(false)
		close(proceed)
		require.NoError(t, b.Commit(k.Ctx()))
		require.Equal(t, []string{"b"}, testkit.Values(k.Committed()))
	})
}

// quota limits what a client ID may produce, in bytes a second.
func (k *kit) quota(client string, rate float64) {
	k.Helper()
	got, err := kadm.NewClient(k.Kgo()).AlterClientQuotas(k.Ctx(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &client}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: rate}},
	}})
	require.NoError(k, err)
	for _, q := range got {
		require.NoError(k, q.Err)
	}
}

func TestEndTxnDoesNotWaitBehindFetch(t *testing.T) {
	both(t, 1, func(k *kit) {
		t := k.T
		nc := k.oneOfEach()
		a, _ := k.pair(nc)
		// A Fetch of the client's own lookup connection, at the end of the
		// log: the broker holds it.
		req := kmsg.NewPtrFetchRequest()
		req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.Version = 120_000, 1<<20, 1<<20, 12
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic = k.Topic
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.FetchOffset, rp.PartitionMaxBytes = 1, 1<<20
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		ctx, cancel := context.WithCancel(k.Ctx())
		done := make(chan error, 1)
		go func() {
			_, err := nc.KgoClient().Broker(int(k.leader())).Request(ctx, fetchByName{req})
			done <- err
		}()
		k.waitDelivered(kmsg.Fetch, 1)

		require.NoError(t, a.Commit(k.Ctx()))
		require.True(t, k.last(kmsg.EndTxn, a.TransactionalID()).Served)
		require.False(t, k.last(kmsg.Fetch, "").Served)
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
	})
}

type fetchByName struct{ *kmsg.FetchRequest }

func (fetchByName) MaxVersion() int16 { return 12 }

// Timeout makes kgo wait for as long as the broker may.
func (f fetchByName) Timeout() int32 { return f.MaxWaitMillis }

// leader is the node that leads the topic's first partition.
func (k *kit) leader() int32 {
	k.Helper()
	topics, err := kadm.NewClient(k.Kgo()).ListTopics(k.Ctx(), k.Topic)
	require.NoError(k, err)
	return topics[k.Topic].Partitions[0].Leader
}

// Another session's EndTxn sits in a socket that has stalled. A session on
// another lane does not wait, nor does one that has a connection of its own, nor
// do its heartbeats; one on the same connection would.
func TestEndTxnDoesNotWaitBehindAStalledSocket(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lanes int
		opts  []txnsession.Opt
		waits bool
	}{
		"another lane":       {lanes: 2},
		"its own connection": {lanes: 1, opts: []txnsession.Opt{txnsession.OwnConnection()}},
		"the same lane":      {lanes: 1, waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			both(t, 1, func(k *kit) {
				t := k.T
				testkit.AnnounceHeartbeats(k.Net)
				testkit.ServeHeartbeats(k.Net)
				nc := k.Client(netclient.CoordinatorLanes(c.lanes))
				a, b := k.pair(nc, c.opts...)
				require.NoError(t, k.producer(b).ProduceSync(k.Ctx(), record(0, "b")).FirstErr())
				held := k.hold(b.TransactionalID())
				ended := make(chan error, 2)
				go func() { ended <- b.Commit(k.Ctx()) }()
				require.NoError(t, held.WaitHits(k.Ctx(), 1))

				if c.waits {
					go func() { ended <- a.Commit(k.Ctx()) }()
					k.waitWritten(kmsg.EndTxn, a.TransactionalID(), 1)
					require.False(t, k.last(kmsg.EndTxn, a.TransactionalID()).Delivered)
					held.Release()
					require.NoError(t, <-ended)
				} else {
					require.NoError(t, a.Heartbeat(k.Ctx()))
					require.True(t, k.last(kmsg.Key(wire.TxnHeartbeatKey), a.TransactionalID()).Responded)
					require.NoError(t, a.Commit(k.Ctx()))
					require.True(t, k.last(kmsg.EndTxn, a.TransactionalID()).Served)
					require.False(t, k.last(kmsg.EndTxn, b.TransactionalID()).Delivered)
					held.Release()
				}
				require.NoError(t, <-ended)
				require.Equal(t, []string{"a", "b"}, testkit.Values(k.Committed()))
			})
		})
	}
}

// A whole node stalls, which coordinates one session. A session on the same lane with
// another coordinator is not affected.
func TestEndTxnDoesNotWaitBehindAStalledNode(t *testing.T) {
	k := onKafka(t, kafkatest.ThreeNodes(), 1)
	nc := k.oneOfEach()
	leader := k.leader()
	other := leader%3 + 1
	prefix := kafkatest.UniqueID(t)
	at := func(node int32) *txnsession.Session {
		// Other tests may have moved every coordinator off the node. The IDs' hashes differ by
		// one or two, so their partitions differ, and moving one does not move the other.
		id := prefix + string('0'+node)
		require.NoError(t, k.Kafka.MoveCoordinator(k.Ctx(), id, int(node)))
		s := k.Session(nc, id)
		require.NoError(t, s.Initialize(k.Ctx()))
		return s
	}
	a, b := at(leader), at(other)
	k.open(a, k.producer(a), "a")
	k.open(b, k.producer(b), "b")
	addr, ok := k.Net.Addr(other)
	require.True(t, ok)
	k.Net.Blackhole(addr)
	ended := make(chan error, 1)
	go func() { ended <- b.Commit(k.Ctx()) }()
	k.waitWritten(kmsg.EndTxn, b.TransactionalID(), 1)

	require.NoError(t, a.Commit(k.Ctx()))
	for i := range 3 { // later transactions do not need the stalled node either
		k.open(a, k.producer(a), string(rune('x'+i)))
		require.NoError(t, a.Commit(k.Ctx()))
	}
	require.False(t, k.last(kmsg.EndTxn, b.TransactionalID()).Served)
	k.Net.Heal(addr)
	require.NoError(t, <-ended)
	require.ElementsMatch(t, []string{"a", "b", "x", "y", "z"}, testkit.Values(k.Committed()))
}
