package transport_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestNewRejectsWhatKgoRejects(t *testing.T) {
	_, err := transport.New(transport.Options{Kgo: []kgo.Opt{kgo.SeedBrokers()}})
	require.Error(t, err)
}

func TestAnIdleClientDoesNotDial(t *testing.T) {
	var dials atomic.Int32
	c, err := transport.New(transport.Options{
		CoordinatorLanes: 4, ProduceLanes: 4,
		Kgo: []kgo.Opt{kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
			dials.Add(1)
			return nil, errors.New("no network")
		})},
	})
	require.NoError(t, err)
	c.Lane()
	c.ProduceLane()
	_, release := c.OwnLane()
	release()
	require.NotNil(t, c.Lookup())
	require.Nil(t, c.CachedTopic("t"))
	c.Close()
	require.Zero(t, dials.Load())
}

func TestClose(t *testing.T) {
	e := start(t)
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	select {
	case <-e.c.Done():
		t.Fatal("done before Close")
	default:
	}
	var closing sync.WaitGroup
	for range 3 {
		closing.Go(e.c.Close)
	}
	closing.Wait()
	<-e.c.Done()
	require.Eventually(t, func() bool { return e.nw.Conns() == 0 }, 20*time.Second, time.Millisecond, "the connections end")
}

func TestCloseWithDeadBrokers(t *testing.T) {
	for name, kill := range map[string]func(*faultnet.Net){
		"that are down":   (*faultnet.Net).DownAll,
		"that are silent": (*faultnet.Net).BlackholeAll,
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t)
			lane := e.c.Lane()
			require.NoError(t, lane.Do(within(t), initCall("id")).Err)
			kill(e.nw)
			var busy sync.WaitGroup
			for _, use := range []func(){
				func() { lane.Do(within(t), initCall("id")) },
				func() { lane.Do(within(t), initCall("other")) },
				func() { e.c.Lane().Do(within(t), initCall("id")) },
				func() { _, _ = e.c.Topic(within(t), "t") },
				func() { _, _ = e.c.Supports(within(t), transport.CapShareGroups) },
				func() { _, _ = e.c.TransactionVersion(within(t), "id", true) },
				func() { _, _ = e.c.Coordinators(within(t), names(10)) },
				func() {
					done := make(chan outcome, 1)
					e.c.ProduceLane().Produce(0, produceReq("t", 0), nil, collect(done))
					<-done
				},
			} {
				busy.Go(use)
			}
			began := time.Now()
			e.c.Close()
			require.Less(t, time.Since(began), 8*time.Second, "the bound is 2 s, a dial's 10 s")
			busy.Wait()
		})
	}
}

func TestCloseIsBoundedWhateverTheDialerDoes(t *testing.T) {
	t.Parallel()
	log := testkit.Log{Verbosity: kgo.LogLevelDebug}
	stuck := make(chan struct{})
	dialing := make(chan struct{}, 10)
	var dials atomic.Int32
	var e *env
	e = start(t, kgo.WithLogger(&log), kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		if dials.Add(1) == 1 {
			return e.nw.Dial(ctx, network, addr) // to a seed, which names the nodes
		}
		dialing <- struct{}{}
		<-stuck // ignores its context
		return nil, errors.New("late")
	}))
	done := make(chan outcome, 1)
	e.c.ProduceLane().Produce(0, produceReq("t", 0), nil, collect(done))
	<-dialing
	closed := make(chan struct{})
	go func() { e.c.Close(); close(closed) }()
	select {
	case <-closed:
	case <-within(t).Done():
		t.Fatal("Close hangs")
	}
	require.Empty(t, done)
	require.Contains(t, log.Messages(), "timed out closing the netclient; remaining requests will finish in the background")
	close(stuck)
	require.ErrorIs(t, (<-done).err, kgo.ErrClientClosed)
}

// The context of kgo.WithContext closes the whole client.
func TestTheUsersContextClosesTheClient(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	e := start(t, kgo.WithContext(ctx))
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	cancel()
	<-e.c.Done()
	require.ErrorIs(t, e.c.Lane().Do(within(t), initCall("id")).Err, kgo.ErrClientClosed)
	e.c.Close()
}

// metricsHook is like a plugin that registers its metrics when a kgo client is created. It can
// do so only once.
type metricsHook struct {
	clients, closed       atomic.Int32
	connects, disconnects atomic.Int32
	writes, reads, e2es   atomic.Int32
	throttles             atomic.Int32
}

func (h *metricsHook) OnNewClient(*kgo.Client) {
	if h.clients.Add(1) > 1 {
		panic("registered twice")
	}
}
func (h *metricsHook) OnClientClosed(*kgo.Client) { h.closed.Add(1) }
func (h *metricsHook) OnBrokerConnect(kgo.BrokerMetadata, time.Duration, net.Conn, error) {
	h.connects.Add(1)
}
func (h *metricsHook) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) { h.disconnects.Add(1) }
func (h *metricsHook) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == initProducerID {
		h.writes.Add(1)
	}
}
func (h *metricsHook) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == initProducerID {
		h.reads.Add(1)
	}
}
func (h *metricsHook) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, _ kgo.BrokerE2E) {
	if key == initProducerID {
		h.e2es.Add(1)
	}
}
func (h *metricsHook) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) { h.throttles.Add(1) }

func TestHooksSeeAllLanesButOneClient(t *testing.T) {
	hook := new(metricsHook)
	e := start(t, kgo.WithHooks(hook))
	e.fault(initProducerID, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
		resp.(*kmsg.InitProducerIDResponse).ThrottleMillis = 1
	}))
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	require.Equal(t, int32(1), hook.clients.Load())
	require.Equal(t, int32(2), hook.writes.Load())
	require.Equal(t, int32(2), hook.reads.Load())
	require.Equal(t, int32(2), hook.e2es.Load())
	require.Equal(t, int32(1), hook.throttles.Load())
	require.GreaterOrEqual(t, hook.connects.Load(), int32(3))
	e.c.Close()
	require.Equal(t, int32(1), hook.closed.Load())
	require.Equal(t, hook.connects.Load(), hook.disconnects.Load())

	var seen []kgo.Hook
	e.c.EachHook(func(h kgo.Hook) { seen = append(seen, h) })
	require.Equal(t, []kgo.Hook{hook, tracker{e}}, seen, "the user's, and no other")
}

func TestBrokerMetadata(t *testing.T) {
	e := start(t)
	require.Equal(t, kgo.BrokerMetadata{NodeID: 0}, e.c.BrokerMetadata(0))
	_, err := e.c.NodeVersions(within(t), 0, true)
	require.NoError(t, err)
	meta := e.c.BrokerMetadata(0)
	require.Contains(t, e.cluster.ListenAddrs(), net.JoinHostPort(meta.Host, strconv.Itoa(int(meta.Port))))
}

// The kgo.WithContext context may be canceled before New is called.
func TestNewWithACanceledContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 20 {
		c, err := transport.New(transport.Options{Kgo: []kgo.Opt{kgo.WithContext(ctx)}, CoordinatorLanes: 1, ProduceLanes: 1})
		require.NoError(t, err)
		<-c.Done()
		c.Close()
	}
}
