package txnloop_test

import (
	"context"
	"maps"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// processWith is kit.process with more hooks.
func (k *kit) processWith(hooks ...kgo.Hook) *process {
	p := k.process()
	p.nc = k.client(kgo.Dialer(p.net.Dial), kgo.WithLogger(&p.log), netclient.WithHooks(p), netclient.WithHooks(hooks...))
	return p
}

// eventCounter counts kgo's events.
type eventCounter struct {
	mu     sync.Mutex
	counts map[string]int
}

func newEventCounter() *eventCounter { return &eventCounter{counts: make(map[string]int)} }

func (c *eventCounter) add(event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[event]++
}

func (c *eventCounter) all() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

func (c *eventCounter) OnNewClient(*kgo.Client)                      { c.add("new") }
func (c *eventCounter) OnClientClosed(*kgo.Client)                   { c.add("closed") }
func (c *eventCounter) OnGroupManageError(error)                     { c.add("group error") }
func (c *eventCounter) OnFetchRecordBuffered(*kgo.Record)            { c.add("buffered") }
func (c *eventCounter) OnFetchRecordUnbuffered(*kgo.Record, bool)    { c.add("unbuffered") }
func (c *eventCounter) OnProduceRecordUnbuffered(*kgo.Record, error) { c.add("produced") }

func (c *eventCounter) OnPollStart(context.Context) { c.add("poll") }

func (c *eventCounter) OnBrokerConnect(kgo.BrokerMetadata, time.Duration, net.Conn, error) {
	c.add("connect")
}

func (c *eventCounter) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, _ kgo.BrokerE2E) {
	c.add(kmsg.NameForKey(key))
}

func (c *eventCounter) OnFetchBatchRead(kgo.BrokerMetadata, string, int32, kgo.FetchBatchMetrics) {
	c.add("batch")
}

func TestNetclientsHooksGetTheLoopsFetches(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produceInTransaction(10, kgo.TryCommit) // its marker is no record
		c := newEventCounter()
		p := k.processWith(c).run(k.source(), k.mirror)
		k.finished()
		require.NoError(k, p.stop())
		got := c.all()
		require.Equal(k, 1, got["new"])
		require.Zero(k, got["closed"])
		require.Equal(k, 10, got["buffered"])
		require.Equal(k, 10, got["unbuffered"])
		require.Positive(k, got["batch"])
		if !k.share {
			require.Positive(k, got["poll"])
			require.Positive(k, got["JoinGroup"])
		}
		p.nc.Close()
		require.Equal(k, 1, c.all()["closed"])
	})
}

// runWithHooks runs a loop of two members, whose group has the hooks, on ten more records.
func (k *kit) runWithHooks(p *process, hooks ...kgo.Hook) {
	k.Helper()
	p.ended = make(chan struct{})
	p.run(k.consumerGroup(kgo.WithHooks(hooks...)), k.mirror, txnloop.Members(2))
	k.eventually("both members have joined", func() bool { return p.Status().Ready })
	k.pass(10 * time.Second) // a rebalance would fetch records again
	k.produce(10)
	k.finished()
	require.NoError(k, p.stop())
}

func TestHookOfNetclientAndGroupGetsEachEventOnce(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		c := newEventCounter()
		p := k.processWith(c)
		k.runWithHooks(p, c)
		got := c.all()
		require.Equal(k, 1, got["new"])
		require.Zero(k, got["closed"])
		require.Equal(k, 10, got["buffered"])
		require.Equal(k, 10, got["produced"])
		require.Equal(k, p.net.Requests(int16(kmsg.JoinGroup)), got["JoinGroup"])
	})
}

func TestHookOfGroupSeesOneClientInEachRun(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		type uncomparable struct {
			*eventCounter

			_ []int
		}
		ofNetclient, c, other := newEventCounter(), newEventCounter(), uncomparable{eventCounter: newEventCounter()}
		p := k.processWith(ofNetclient)
		for run := 1; run <= 2; run++ {
			k.runWithHooks(p, c, []kgo.Hook{other})
			for _, got := range []map[string]int{c.all(), other.all()} {
				require.Equal(k, run, got["new"])
				require.Equal(k, run, got["closed"])
				require.Equal(k, 10*run, got["buffered"])
				require.Zero(k, got["produced"])
			}
		}
		require.Zero(k, ofNetclient.all()["buffered"], "the group has a hook of the same type")
		require.Equal(k, 20, ofNetclient.all()["produced"])
	})
}

func TestHookOfTwoLoopsSeesOneClient(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		c, first, second := newEventCounter(), k.process(), k.process()
		second.nc = first.nc
		for _, p := range []*process{first, second} {
			p.run(k.consumerGroup(kgo.WithHooks(c)), k.mirror)
		}
		first.awaitPartitions(1)
		second.awaitPartitions(1)
		require.NoError(k, first.stop())
		require.Zero(k, c.all()["closed"])
		require.NoError(k, second.stop())
		require.Equal(k, 1, c.all()["new"])
		require.Equal(k, 1, c.all()["closed"])
	})
}

func TestNetclientsHookGetsGroupErrors(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		c := newEventCounter()
		p := k.processWith(c)
		p.inject(kmsg.JoinGroup, faultnet.Answer, faultnet.Forever, kerr.GroupAuthorizationFailed.Code)
		require.ErrorIs(k, p.run(k.source(), k.mirror).wait(), kerr.GroupAuthorizationFailed)
		require.Positive(k, c.all()["group error"])
	})
}

func TestGroupRejectsAValueThatIsNoHook(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		c := newEventCounter()
		_, err := txnloop.New(k.nc, k.consumerGroup(kgo.WithHooks(c, "no hook")), k.mirror)
		require.ErrorContains(k, err, "implements no hook interfaces")
		_, err = txnloop.New(k.nc, k.consumerGroup(kgo.WithHooks(c)), k.mirror)
		require.NoError(k, err)
		require.Empty(k, c.all(), "New creates no client that a hook could see")
	})
}
