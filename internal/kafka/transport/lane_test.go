package transport_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestManyCallersShareTheConnections(t *testing.T) {
	e := start(t)
	var calls sync.WaitGroup
	for i := range 1000 {
		lane := e.c.Lane()
		calls.Go(func() {
			if r := lane.Do(within(t), initCall(fmt.Sprint("id-", i%100))); r.Err != nil {
				t.Error(r.Err)
			}
		})
	}
	calls.Wait()
	// Three brokers: a connection for each of two lanes and the lookups, and
	// one to a seed for those three.
	require.LessOrEqual(t, e.nw.Conns(), 3*3+3)
	_, err := e.c.Coordinators(within(t), names(1))
	require.NoError(t, err)
}

// An EndTxn must not wait until the broker has responded to other requests.
func TestCoordinatorLanesDoNotWaitForOthers(t *testing.T) {
	e := start(t, kfake.NumBrokers(1))
	lane := e.c.Lane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)

	producing := e.fault(produce, faultnet.DelayRequest)
	fetching := e.fault(int16(kmsg.Fetch), faultnet.DelayRequest)
	looking := e.fault(int16(kmsg.ListTransactions), faultnet.DelayRequest)
	done := make(chan struct{}, 3)
	e.c.ProduceLane().Produce(0, produceReq("t", 0), nil, func(kmsg.Response, bool, error) { done <- struct{}{} })
	for _, make := range []func() kmsg.Request{
		func() kmsg.Request { return kmsg.NewPtrFetchRequest() },
		func() kmsg.Request { return kmsg.NewPtrListTransactionsRequest() },
	} {
		go func() {
			e.c.Lookup().Do(within(t), transport.Call{Target: transport.Node(0), New: make, StopIf: func(transport.Result) bool { return true }})
			done <- struct{}{}
		}()
	}
	for _, held := range []*faultnet.Injection{producing, fetching, looking} {
		require.NoError(t, held.WaitHits(within(t), 1))
	}
	r := lane.Do(within(t), endCall("id"))
	require.ErrorIs(t, r.Err, kerr.InvalidProducerIDMapping, "got a response while the others are still held")
	require.Empty(t, done)
	for _, held := range []*faultnet.Injection{producing, fetching, looking} {
		held.Remove()
	}
	for range 3 {
		<-done
	}
}

func TestOwnLane(t *testing.T) {
	e := start(t)
	own, release := e.c.OwnLane()
	require.NoError(t, own.Do(within(t), initCall("id")).Err)
	before := e.nw.Conns()
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	require.Greater(t, e.nw.Conns(), before, "connections of its own")

	held := e.fault(initProducerID, faultnet.Delay)
	res := make(chan transport.Result, 1)
	go func() { res <- own.Do(within(t), initCall("id")) }()
	require.NoError(t, held.WaitHits(within(t), 1))
	release()
	release()
	r := <-res
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.Equal(t, transport.ClassFatal, r.Class)
	require.True(t, r.NoResponse)
	held.Remove()
	r = own.Do(within(t), initCall("id"))
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err, "the other lanes still work")

	e.c.Close()
	own, release = e.c.OwnLane()
	require.ErrorIs(t, own.Do(within(t), initCall("id")).Err, kgo.ErrClientClosed)
	release()
}

func TestLanesAreRoundRobin(t *testing.T) {
	e := start(t)
	a, b := e.c.Lane(), e.c.Lane()
	require.NotSame(t, a, b)
	require.Same(t, a, e.c.Lane())
	p, q := e.c.ProduceLane(), e.c.ProduceLane()
	require.NotSame(t, p, q)
	require.Same(t, p, e.c.ProduceLane())
}

// IDs that differ only in a numeric suffix are spread evenly over the lanes.
func TestLanesOfNumberedIDs(t *testing.T) {
	e := start(t)
	ids := make(map[*transport.Lane]int)
	for i := range 8 {
		id := fmt.Sprintf("orders-%d", i)
		ids[e.c.LaneOf(id)]++
		require.Same(t, e.c.LaneOf(id), e.c.LaneOf(id))
	}
	require.Len(t, ids, 2)
	for _, n := range ids {
		require.Equal(t, 4, n)
	}
}

func TestLanesHaveTheClientsNames(t *testing.T) {
	e := start(t, kgo.ClientID("mine"), kgo.SoftwareNameAndVersion("soft", "1.2"), kgo.MinVersions(kversion.V2_8_0()))
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	done := make(chan outcome, 1)
	e.c.ProduceLane().Produce(e.cluster.LeaderFor("t", 0), produceReq("t", 0), nil, collect(done))
	require.NoError(t, (<-done).err)
	for _, r := range e.nw.Log() {
		require.Equal(t, "mine", r.ClientID)
		if r.Key == apiVersions {
			req, err := r.Decode()
			require.NoError(t, err)
			require.Equal(t, "soft", req.(*kmsg.ApiVersionsRequest).ClientSoftwareName)
		}
	}
}
