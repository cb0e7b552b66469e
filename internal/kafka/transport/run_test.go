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

func TestDoSendsToTheCoordinator(t *testing.T) {
	e := start(t)
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, transport.ClassNone, r.Class)
	require.Equal(t, e.cluster.CoordinatorFor("id"), r.Node)
	require.Equal(t, int16(5), r.Version)
	require.Equal(t, 1, r.Attempts)
	require.True(t, r.Sent)
	require.False(t, r.NoResponse)
	require.IsType(t, (*kmsg.InitProducerIDResponse)(nil), r.Resp)
	require.Empty(t, e.retried())
}

func TestDoCapsTheVersion(t *testing.T) {
	e := start(t)
	call := initCall("id")
	call.MaxVersion = 3
	r := e.c.Lane().Do(within(t), call)
	require.NoError(t, r.Err)
	require.Equal(t, call.MaxVersion, r.Version)
}

func TestDoRetriesALostResponse(t *testing.T) {
	for name, lost := range map[string]faultnet.Action{
		"applied":       faultnet.CutAfter,
		"never arrived": faultnet.CutBefore,
		"still coming":  faultnet.CutLate,
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t)
			cut := e.fault(initProducerID, lost)
			r := e.c.Lane().Do(within(t), initCall("id"))
			require.NoError(t, r.Err)
			require.Equal(t, 1, cut.Hits())
			require.True(t, r.Sent)
			require.True(t, r.NoResponse, "one attempt has no response")
			require.Equal(t, 2, r.Attempts)
			retries := e.retried()
			require.Len(t, retries, 1)
			require.True(t, retries[0].MaybeSent)
			require.Equal(t, initProducerID, retries[0].Key)
			require.Equal(t, e.cluster.CoordinatorFor("id"), retries[0].Node)
			require.Equal(t, 1, retries[0].Attempt)
			// For the first request of a connection, kgo's error suggests a wrong
			// configuration, but the broker may have applied the request.
			var first *kgo.ErrFirstReadEOF
			require.ErrorAs(t, retries[0].Err, &first)
		})
	}
}

func TestDoRetriesARejectedWrite(t *testing.T) {
	t.Parallel()
	e := start(t)
	rejected := e.fault(initProducerID, faultnet.Refuse)
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, 1, rejected.Hits())
}

func TestDoKeepsNoResponseAfterLaterResponses(t *testing.T) {
	e := start(t)
	e.fault(endTxn, faultnet.CutAfter)
	busy := e.fault(endTxn, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(3))
	fenced := e.fault(endTxn, faultnet.Answer, code(kerr.ProducerFenced.Code))
	r := e.c.Lane().Do(within(t), endCall("id"))
	require.ErrorIs(t, r.Err, kerr.ProducerFenced)
	require.Equal(t, transport.ClassFenced, r.Class)
	require.Equal(t, kerr.ProducerFenced.Code, r.Code)
	require.True(t, r.NoResponse, "the first attempt still has no response")
	require.Equal(t, 3, busy.Hits())
	require.Equal(t, 1, fenced.Hits())
	require.Equal(t, 5, r.Attempts)
}

func TestDoRecordsErrorsAfterWhichTheRequestMayHaveBeenApplied(t *testing.T) {
	t.Parallel()
	for _, ambiguous := range []*kerr.Error{
		kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException,
		kerr.CoordinatorNotAvailable, kerr.NotCoordinator, kerr.CoordinatorLoadInProgress,
	} {
		t.Run(ambiguous.Message, func(t *testing.T) {
			e := start(t)
			once := e.fault(endTxn, faultnet.Answer, code(ambiguous.Code))
			e.fault(endTxn, faultnet.Answer, code(kerr.InvalidProducerEpoch.Code))
			r := e.c.Lane().Do(within(t), endCall("id"))
			require.Equal(t, 1, once.Hits())
			require.ErrorIs(t, r.Err, kerr.InvalidProducerEpoch)
			require.True(t, r.NoResponse)
		})
	}
	t.Run("a definitive response", func(t *testing.T) {
		e := start(t)
		e.fault(endTxn, faultnet.Answer, code(kerr.ConcurrentTransactions.Code))
		e.fault(endTxn, faultnet.Answer, code(kerr.InvalidTxnState.Code))
		r := e.c.Lane().Do(within(t), endCall("id"))
		require.ErrorIs(t, r.Err, kerr.InvalidTxnState)
		require.Equal(t, transport.ClassAbortable, r.Class)
		require.False(t, r.NoResponse)
	})
	t.Run("a code that nobody knows", func(t *testing.T) {
		e := start(t)
		e.fault(endTxn, faultnet.Answer, code(1234))
		r := e.c.Lane().Do(within(t), endCall("id"))
		require.ErrorIs(t, r.Err, kerr.UnknownServerError)
		require.ErrorContains(t, r.Err, "1234")
		require.Equal(t, transport.ClassUnknown, r.Class)
		require.True(t, r.NoResponse)
	})
}

func TestDoOutlastsManyRetries(t *testing.T) {
	e := start(t, kgo.ConcurrentTransactionsBackoff(time.Microsecond))
	busy := e.fault(endTxn, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(500))
	lost := e.fault(endTxn, faultnet.CutAfter)
	done := e.fault(endTxn, faultnet.Answer, code(kerr.InvalidTxnState.Code))
	r := e.c.Lane().Do(within(t), endCall("id"))
	require.ErrorIs(t, r.Err, kerr.InvalidTxnState)
	require.Equal(t, 500, busy.Hits())
	require.Equal(t, 1, lost.Hits())
	require.Equal(t, 1, done.Hits())
	require.Equal(t, 502, r.Attempts)
	retries := e.retried()
	require.Len(t, retries, 501)
	require.LessOrEqual(t, retries[500].Backoff, 50*time.Millisecond, "the first retry after a network error is quick, whatever came before")
}

func TestDoEndsIfGiveReturnsTrue(t *testing.T) {
	e := start(t)
	busy := e.fault(initProducerID, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(faultnet.Forever))
	call := initCall("id")
	call.StopIf = func(r transport.Result) bool {
		require.Equal(t, transport.ClassRetriable, r.Class)
		return r.Attempts == 4
	}
	r := e.c.Lane().Do(within(t), call)
	require.ErrorIs(t, r.Err, kerr.ConcurrentTransactions)
	require.Equal(t, 4, busy.Hits())
	require.Len(t, e.retried(), 3)
}

func TestDoSucceedsWithAnyResponseIfCodeIsNil(t *testing.T) {
	e := start(t)
	call := endCall("id")
	call.Code = nil
	r := e.c.Lane().Do(within(t), call)
	require.NoError(t, r.Err)
	require.NotZero(t, r.Resp.(*kmsg.EndTxnResponse).ErrorCode)
}

func TestDoPassesOnTheBrokersMessage(t *testing.T) {
	e := start(t)
	call := endCall("id")
	call.Code = func(kmsg.Response) (int16, string) { return kerr.InvalidTxnState.Code, "says the broker" }
	r := e.c.Lane().Do(within(t), call)
	require.ErrorIs(t, r.Err, kerr.InvalidTxnState)
	require.ErrorContains(t, r.Err, "says the broker")
}

func TestDoSendsToAnyNode(t *testing.T) {
	e := start(t)
	call := transport.Call{
		Target: transport.AnyNode(),
		New: func() kmsg.Request {
			req := kmsg.NewPtrListTransactionsRequest()
			return req
		},
	}
	r := e.c.Lane().Do(within(t), call)
	require.NoError(t, r.Err)
	require.Equal(t, int32(-1), r.Node)
	// Brokers that are down are skipped.
	for _, addr := range e.cluster.ListenAddrs()[1:] {
		e.nw.Down(addr)
	}
	r = e.c.Lane().Do(within(t), call)
	require.NoError(t, r.Err)
}

func TestDoReturnsToTheCallerWhenALeaderMoved(t *testing.T) {
	t.Parallel()
	e := start(t)
	listOffsets := func(node int32) transport.Call {
		return transport.Call{
			Target: transport.Node(node),
			New: func() kmsg.Request {
				req := kmsg.NewPtrListOffsetsRequest()
				rt := kmsg.NewListOffsetsRequestTopic()
				rt.Topic = "t"
				rp := kmsg.NewListOffsetsRequestTopicPartition()
				rp.Timestamp = -1
				rt.Partitions = append(rt.Partitions, rp)
				req.Topics = append(req.Topics, rt)
				return req
			},
			Code: func(r kmsg.Response) (int16, string) {
				return r.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode, ""
			},
		}
	}
	leader := e.cluster.LeaderFor("t", 0)
	r := e.c.Lookup().Do(within(t), listOffsets(leader))
	require.NoError(t, r.Err)

	r = e.c.Lookup().Do(within(t), listOffsets((leader+1)%3))
	require.ErrorIs(t, r.Err, kerr.NotLeaderForPartition)
	require.Equal(t, transport.ClassRefresh, r.Class)
	require.Equal(t, 1, r.Attempts)

	addr, ok := e.nw.Addr(leader)
	require.True(t, ok)
	e.nw.Down(addr)
	r = e.c.Lookup().Do(within(t), listOffsets(leader))
	require.Error(t, r.Err)
	require.Equal(t, transport.ClassRefresh, r.Class, "a dead node may lead no more")

	r = e.c.Lookup().Do(within(t), listOffsets(77))
	require.Error(t, r.Err)
	require.Equal(t, transport.ClassRefresh, r.Class, "so may one that the cluster does not have")
	require.False(t, r.Sent)
}

func TestDoSendsNothingThatBeforeRejects(t *testing.T) {
	e := start(t)
	busy := e.fault(initProducerID, faultnet.Answer, code(kerr.ConcurrentTransactions.Code), times(2))
	over := errors.New("over")
	call := initCall("id")
	calls := 0
	call.Before = func(context.Context) error {
		if calls++; calls == 3 {
			return over
		}
		return nil
	}
	r := e.c.Lane().Do(within(t), call)
	require.ErrorIs(t, r.Err, over)
	require.Equal(t, transport.ClassFatal, r.Class)
	require.Equal(t, 2, busy.Hits())
	require.Equal(t, 2, r.Attempts)
	require.Equal(t, 3, calls)
	r = e.c.Lane().Do(within(t), call)
	require.NoError(t, r.Err)
}
