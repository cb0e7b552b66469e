package transport_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestDoIsCanceledBeforeTheWrite(t *testing.T) {
	e := start(t)
	// The coordinator is known, but its lane has no connection yet.
	_, err := e.c.Coordinators(within(t), []string{"id"})
	require.NoError(t, err)
	e.nw.BlackholeAll()
	lane := e.c.Lane()
	cause := errors.New("the caller has had enough")
	ctx, cancel := context.WithCancelCause(within(t))
	res := make(chan transport.Result, 1)
	go func() { res <- lane.Do(ctx, initCall("id")) }()
	require.Eventually(t, func() bool { return e.nw.Requests(metadata) > 0 || e.nw.Conns() > 0 }, 10*time.Second, time.Millisecond, "the lane dials")
	cancel(cause)
	r := <-res
	require.False(t, r.Sent)
	require.False(t, r.NoResponse)
	require.ErrorIs(t, r.Err, cause)
	require.ErrorIs(t, r.Err, context.Canceled)
	require.Equal(t, transport.ClassRetriable, r.Class)
	require.Zero(t, e.nw.Requests(initProducerID))
}

func TestDoIsCanceledAfterTheWrite(t *testing.T) {
	e := start(t)
	held := e.fault(initProducerID, faultnet.Delay)
	cause := errors.New("the caller has had enough")
	ctx, cancel := context.WithCancelCause(within(t))
	res := make(chan transport.Result, 1)
	lane := e.c.Lane()
	go func() { res <- lane.Do(ctx, initCall("id")) }()
	require.NoError(t, held.WaitHits(within(t), 1))
	cancel(cause)
	r := <-res
	require.True(t, r.Sent)
	require.True(t, r.NoResponse)
	require.ErrorIs(t, r.Err, cause)
	require.Equal(t, transport.ClassUnknown, r.Class)
	require.Equal(t, 1, r.Attempts)

	// The connection stays open: others have requests in flight on it.
	before := e.nw.Conns()
	held.Remove()
	r = lane.Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, before, e.nw.Conns())
}

// startWaiting makes an env whose client waits for an hour after CONCURRENT_TRANSACTIONS, and
// calls fn before that.
func startWaiting(t *testing.T, fn func(*env)) *env {
	t.Helper()
	return start(t, kgo.ConcurrentTransactionsBackoff(time.Hour), func(o *transport.Options) {
		o.OnRetry = func(h kgo.Hook, _ transport.Retry) { fn(h.(tracker).e) }
	})
}

func TestDoIsCanceledBetweenAttempts(t *testing.T) {
	ctx, cancel := context.WithCancel(within(t))
	e := startWaiting(t, func(*env) { cancel() })
	busy := e.fault(initProducerID, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(faultnet.Forever))
	r := e.c.Lane().Do(ctx, initCall("id"))
	require.ErrorIs(t, r.Err, context.Canceled)
	require.ErrorIs(t, r.Err, kerr.ConcurrentTransactions, "the last attempt's error")
	require.Equal(t, transport.ClassRetriable, r.Class)
	require.False(t, r.NoResponse)
	require.Equal(t, 1, busy.Hits())
}

func TestDoWithACanceledContext(t *testing.T) {
	e := start(t)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	r := e.c.Lane().Do(ctx, initCall("id"))
	require.ErrorIs(t, r.Err, context.Canceled)
	require.False(t, r.Sent)
	require.Zero(t, e.nw.Requests(faultnet.Any))
}

func TestDoEndsWithTheClient(t *testing.T) {
	e := start(t)
	held := e.fault(initProducerID, faultnet.Delay)
	res := make(chan transport.Result, 1)
	lane := e.c.Lane()
	go func() { res <- lane.Do(within(t), initCall("id")) }()
	require.NoError(t, held.WaitHits(within(t), 1))
	e.c.Close()
	r := <-res
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.Equal(t, transport.ClassFatal, r.Class)
	require.True(t, r.NoResponse)

	r = lane.Do(within(t), initCall("id"))
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.False(t, r.Sent)
}

func TestDoEndsWithTheClientBetweenAttempts(t *testing.T) {
	e := startWaiting(t, func(e *env) { go e.c.Close() })
	busy := e.fault(initProducerID, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(faultnet.Forever))
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.Equal(t, 1, busy.Hits())
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.ErrorIs(t, r.Err, kerr.ConcurrentTransactions)
	require.Equal(t, transport.ClassFatal, r.Class)
}

// kgo closes the connection of a canceled Fetch, which would fail every other Fetch on it.
func TestDoDetachesAFetchFromItsContext(t *testing.T) {
	e := start(t)
	fetch := func(wait int32) transport.Call {
		return transport.Call{
			Target:     transport.Node(e.cluster.LeaderFor("t", 0)),
			MaxVersion: 11,
			New: func() kmsg.Request {
				req := kmsg.NewPtrFetchRequest()
				req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.ReplicaID = wait, 1, 1<<20, -1
				rt := kmsg.NewFetchRequestTopic()
				rt.Topic = "t"
				rp := kmsg.NewFetchRequestTopicPartition()
				rp.PartitionMaxBytes = 1 << 20
				rt.Partitions = append(rt.Partitions, rp)
				req.Topics = append(req.Topics, rt)
				return req
			},
		}
	}
	held := e.fault(int16(kmsg.Fetch), faultnet.Delay, times(2))
	ctx, cancel := context.WithCancel(within(t))
	first, second := make(chan transport.Result, 1), make(chan transport.Result, 1)
	go func() { first <- e.c.Lookup().Do(ctx, fetch(1)) }()
	require.NoError(t, held.WaitHits(within(t), 1))
	go func() { second <- e.c.Lookup().Do(within(t), fetch(1)) }()
	require.NoError(t, held.WaitHits(within(t), 2))
	cancel()
	r := <-first
	require.ErrorIs(t, r.Err, context.Canceled)
	require.True(t, r.Sent)
	held.Release()
	r = <-second
	require.NoError(t, r.Err)
	require.Equal(t, 1, r.Attempts, "the other Fetch was not cut off")
	require.False(t, r.NoResponse)
}
