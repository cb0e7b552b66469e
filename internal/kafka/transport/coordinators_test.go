package transport_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func names(n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = "id-" + strconv.Itoa(i)
	}
	return ids
}

func TestCoordinatorsAreLookedUpInBatches(t *testing.T) {
	t.Parallel()
	e := start(t)
	ids := names(2000)
	found, err := e.c.Coordinators(within(t), ids)
	require.NoError(t, err)
	require.Len(t, found, len(ids))
	for _, id := range ids[:20] {
		require.Equal(t, e.cluster.CoordinatorFor(id), found[id])
	}
	require.Equal(t, 2, e.nw.Requests(findCoord))

	found, err = e.c.Coordinators(within(t), ids)
	require.NoError(t, err)
	require.Len(t, found, len(ids))
	require.Equal(t, 2, e.nw.Requests(findCoord), "known by now")
}

func TestCallsShareTheirLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startInMemory(t)
		// All others wait in the queue while the first lookup is in flight.
		held := e.fault(findCoord, faultnet.DelayRequest)
		var calls sync.WaitGroup
		lane := e.c.Lane()
		for i, id := range names(2000) {
			calls.Go(func() {
				if r := lane.Do(within(t), initCall(id)); r.Err != nil {
					t.Error(r.Err)
				}
			})
			if i == 0 {
				require.NoError(t, held.WaitHits(within(t), 1))
			}
		}
		synctest.Wait()
		held.Release()
		calls.Wait()
		require.Equal(t, 3, e.nw.Requests(findCoord), "one for the first ID, and two for the others")
	})
}

func TestCoordinatorsOfOldBrokers(t *testing.T) {
	t.Parallel()
	for name, v := range map[string]*kversion.Versions{
		"Kafka 0.11": kversion.V0_11_0(), // FindCoordinator v1
		"Kafka 2.8":  kversion.V2_8_0(),  // v3, the last with one ID per request
	} {
		t.Run(name, func(t *testing.T) {
			for _, side := range []string{"broker", "both"} {
				t.Run(side, func(t *testing.T) {
					opts := []any{kfake.MaxVersions(v)}
					if side == "both" {
						opts = append(opts, kgo.MaxVersions(v))
					}
					e := start(t, opts...)
					found, err := e.c.Coordinators(within(t), names(50))
					require.NoError(t, err)
					require.Len(t, found, 50)
					require.Equal(t, 50, e.nw.Requests(findCoord))
					r := e.c.Lane().Do(within(t), initCall("id-7"))
					require.NoError(t, r.Err)
					tv, err := e.c.TransactionVersion(within(t), "id-7", false)
					require.NoError(t, err)
					require.Zero(t, tv)
				})
			}
		})
	}
}

// FindCoordinator v0 has no type, and looks up a group.
func TestTransactionCoordinatorsNeedAVersion(t *testing.T) {
	caps := kversion.V0_11_0()
	caps.SetMaxKeyVersion(findCoord, 0)
	e := start(t, kgo.MaxVersions(caps))
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.ErrorIs(t, r.Err, kerr.UnsupportedVersion)
	require.Equal(t, transport.ClassUnsupported, r.Class)
	require.Zero(t, e.nw.Requests(findCoord))
}

func TestGroupCoordinator(t *testing.T) {
	e := start(t)
	call := transport.Call{
		Target: transport.GroupCoordinator("g"),
		New: func() kmsg.Request {
			req := kmsg.NewPtrDescribeGroupsRequest()
			req.Groups = []string{"g"}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.DescribeGroupsResponse).Groups[0].ErrorCode, "" },
	}
	r := e.c.Lane().Do(within(t), call)
	require.Equal(t, e.cluster.CoordinatorFor("g"), r.Node)
	moved := e.fault(int16(kmsg.DescribeGroups), faultnet.Answer, code(kerr.NotCoordinator.Code))
	r = e.c.Lane().Do(within(t), call)
	require.Equal(t, 1, moved.Hits())
	require.Equal(t, 2, r.Attempts)
	require.Equal(t, 2, e.nw.Requests(findCoord))
}

func TestDoFollowsACoordinatorThatMoved(t *testing.T) {
	e := start(t)
	lane := e.c.Lane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	old, now := e.moveCoordinator("id")
	r := lane.Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, now, r.Node)
	require.Equal(t, 2, r.Attempts, "one to the old node")
	require.Equal(t, []move{{"id", old, now}}, e.moved())
}

func TestDoLooksUpAgainWhenTheCoordinatorIsDead(t *testing.T) {
	t.Parallel()
	e := start(t)
	lane := e.c.Lane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	old, now := e.moveCoordinator("id")
	addr, ok := e.nw.Addr(old)
	require.True(t, ok)
	e.nw.Down(addr)
	r := lane.Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, now, r.Node)
}

// A node that restarts at another address keeps its ID.
func TestDoFindsANodeAtItsNewAddress(t *testing.T) {
	t.Parallel()
	e := start(t)
	lane := e.c.Lane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	node := e.cluster.CoordinatorFor("id")
	addr, ok := e.nw.Addr(node)
	require.True(t, ok)
	e.nw.Down(addr)
	require.NoError(t, e.cluster.RemoveNode(node))
	_, _, err := e.cluster.AddNode(node, 0)
	require.NoError(t, err)
	for e.cluster.CoordinatorFor("id") != node {
		e.cluster.RehashCoordinators()
	}
	r := lane.Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, node, r.Node)
}

func TestLookupsWaitForACoordinator(t *testing.T) {
	t.Parallel()
	e := start(t)
	none := e.fault(findCoord, faultnet.Answer, code(kerr.CoordinatorNotAvailable.Code), times(3))
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.NoError(t, r.Err)
	require.Equal(t, 3, none.Hits())
	require.Equal(t, 1, r.Attempts)
	retries := e.retried()
	require.Len(t, retries, 3)
	require.Equal(t, findCoord, retries[2].Key)
	require.Equal(t, 3, retries[2].Attempt)

	none = e.fault(findCoord, faultnet.Answer, code(kerr.CoordinatorLoadInProgress.Code), times(faultnet.Forever))
	ctx, cancel := context.WithCancel(within(t))
	res := make(chan transport.Result, 1)
	go func() { res <- e.c.Lane().Do(ctx, initCall("other")) }()
	require.NoError(t, none.WaitHits(within(t), 2))
	cancel()
	r = <-res
	require.ErrorIs(t, r.Err, context.Canceled)
	require.ErrorIs(t, r.Err, kerr.CoordinatorLoadInProgress)
	require.False(t, r.Sent)
	require.Equal(t, int32(-1), r.Node)
}

func TestLookupsEnd(t *testing.T) {
	for name, tc := range map[string]struct {
		code  *kerr.Error
		class transport.Class
	}{
		"rejected":      {kerr.TransactionalIDAuthorizationFailed, transport.ClassDenied},
		"impossible":    {kerr.InvalidRequest, transport.ClassFatal},
		"in some other": {kerr.PolicyViolation, transport.ClassUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t)
			e.fault(findCoord, faultnet.Answer, code(tc.code.Code))
			r := e.c.Lane().Do(within(t), initCall("id"))
			require.ErrorIs(t, r.Err, tc.code)
			require.Equal(t, tc.class, r.Class)
			require.False(t, r.Sent)
			require.Equal(t, 1, e.nw.Requests(findCoord))

			// The error is not cached: the ACL may have been granted since.
			require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
		})
	}
	t.Run("for some of many", func(t *testing.T) {
		e := start(t)
		e.fault(findCoord, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
			for i, c := range resp.(*kmsg.FindCoordinatorResponse).Coordinators {
				if c.Key == "id-1" {
					resp.(*kmsg.FindCoordinatorResponse).Coordinators[i].ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
				}
			}
		}))
		found, err := e.c.Coordinators(within(t), names(3))
		require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
		require.Contains(t, found, "id-0")
		require.Contains(t, found, "id-2")
		require.NotContains(t, found, "id-1")
	})
}

func TestLookupsSurviveOddResponses(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*kmsg.FindCoordinatorResponse){
		"nothing":    func(r *kmsg.FindCoordinatorResponse) { r.Coordinators = nil },
		"no node":    func(r *kmsg.FindCoordinatorResponse) { r.Coordinators[0].NodeID = -1 },
		"another ID": func(r *kmsg.FindCoordinatorResponse) { r.Coordinators[0].Key = "not requested" },
		"message": func(r *kmsg.FindCoordinatorResponse) {
			r.Coordinators[0].ErrorCode, r.Coordinators[0].ErrorMessage = 15, kmsg.StringPtr("soon")
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t)
			changed := e.fault(findCoord, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
				change(resp.(*kmsg.FindCoordinatorResponse))
			}))
			require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
			require.Equal(t, 1, changed.Hits())
			require.Len(t, e.retried(), 1)
		})
	}
}

func TestLookupsTryAnotherBroker(t *testing.T) {
	e := start(t)
	cut := e.fault(findCoord, faultnet.CutBefore)
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	require.Equal(t, 1, cut.Hits())
	var queried []string
	for _, r := range e.nw.Log() {
		if r.Key == findCoord {
			queried = append(queried, r.Addr)
		}
	}
	require.Len(t, queried, 2)
	require.NotEqual(t, queried[0], queried[1])
	require.True(t, e.retried()[0].MaybeSent)
}

func TestALookupOutlivesItsCaller(t *testing.T) {
	e := start(t)
	held := e.fault(findCoord, faultnet.Delay)
	ctx, cancel := context.WithCancel(within(t))
	first, second := make(chan error, 1), make(chan error, 1)
	go func() { _, err := e.c.Coordinators(ctx, []string{"id"}); first <- err }()
	require.NoError(t, held.WaitHits(within(t), 1))
	go func() { _, err := e.c.Coordinators(within(t), []string{"id"}); second <- err }()
	cancel()
	require.ErrorIs(t, <-first, context.Canceled)
	held.Release()
	require.NoError(t, <-second)
	require.Equal(t, 1, e.nw.Requests(findCoord), "the second joined the first one's lookup")
}

func TestLookupsEndWithTheClient(t *testing.T) {
	e := start(t)
	held := e.fault(findCoord, faultnet.Delay)
	res := make(chan transport.Result, 1)
	go func() { res <- e.c.Lane().Do(within(t), initCall("id")) }()
	require.NoError(t, held.WaitHits(within(t), 1))
	e.c.Close()
	r := <-res
	require.ErrorIs(t, r.Err, kgo.ErrClientClosed)
	require.Equal(t, transport.ClassFatal, r.Class)
	_, err := e.c.Coordinators(within(t), []string{"new"})
	require.ErrorIs(t, err, kgo.ErrClientClosed)
}

func TestForgetIsForTheNodeThatFailed(t *testing.T) {
	e := start(t)
	_, err := e.c.Coordinators(within(t), []string{"id"})
	require.NoError(t, err)
	node := e.cluster.CoordinatorFor("id")
	e.c.Forget(transport.TxnCoordinator("id"), node+1)
	_, err = e.c.Coordinators(within(t), []string{"id"})
	require.NoError(t, err)
	require.Equal(t, 1, e.nw.Requests(findCoord), "somebody else has looked it up since")
	e.c.Forget(transport.TxnCoordinator("id"), node)
	_, err = e.c.Coordinators(within(t), []string{"id"})
	require.NoError(t, err)
	require.Equal(t, 2, e.nw.Requests(findCoord))
	require.Empty(t, e.moved(), "found where it was")
}

func describeTxn(to transport.Target, id string) transport.Call {
	return transport.Call{
		Target: to,
		New: func() kmsg.Request {
			req := kmsg.NewPtrDescribeTransactionsRequest()
			req.TransactionalIDs = []string{id}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			return r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].ErrorCode, ""
		},
	}
}

// The old coordinator of an ID may not know its successor yet, and still name itself. Other
// brokers name the successor.
func TestConfirmedCoordinatorIsNamedByAnotherBroker(t *testing.T) {
	t.Parallel()
	e := start(t)
	const id = "orders"
	coordinator := e.cluster.CoordinatorFor(id)
	old := (coordinator + 1) % 3
	e.cluster.ControlKey(findCoord, func(req kmsg.Request) (kmsg.Response, error, bool) {
		e.cluster.KeepControl()
		if e.cluster.CurrentNode() != old {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.FindCoordinatorResponse)
		c := kmsg.NewFindCoordinatorResponseCoordinator()
		c.Key, c.NodeID = id, old
		resp.Coordinators = append(resp.Coordinators, c)
		return resp, nil, true
	})
	require.NoError(t, e.c.Lookup().Do(within(t), initCall(id)).Err)
	for range 10 {
		r := e.c.Lookup().Do(within(t), describeTxn(transport.ConfirmedTxnCoordinator(id), id))
		require.NoError(t, r.Err)
		require.Equal(t, coordinator, r.Node)
	}
	r := e.c.Lane().Do(within(t), describeTxn(transport.TxnCoordinator(id), id))
	require.NoError(t, r.Err)
	require.Equal(t, coordinator, r.Node, "remembered for other calls")
}

func TestConfirmedCoordinatorOfASingleBroker(t *testing.T) {
	e := start(t, kfake.NumBrokers(1))
	require.NoError(t, e.c.Lane().Do(within(t), initCall("orders")).Err)
	r := e.c.Lookup().Do(within(t), describeTxn(transport.ConfirmedTxnCoordinator("orders"), "orders"))
	require.NoError(t, r.Err)
	require.EqualValues(t, 0, r.Node)
}

func TestConfirmationQueriesFurtherBrokersOnlyIfTheFirstThreeFail(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		failure faultnet.Action
		queries int
		takes   time.Duration
	}{
		"healthy":      {queries: 3},
		"rejecting":    {failure: faultnet.Answer, queries: 9},
		"unresponsive": {failure: faultnet.DelayRequest, queries: 9, takes: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network kfake.VirtualNetwork
				ports := kfake.Ports(9001, 9002, 9003, 9004, 9005, 9006, 9007, 9008, 9009)
				e := startOn(t, faultnet.New(faultnet.WithDialer(network.DialContext)), ports, kfake.ListenFn(network.Listen))
				confirm := func() {
					r := e.c.Lookup().Do(within(t), describeTxn(transport.ConfirmedTxnCoordinator("orders"), "orders"))
					require.NoError(t, r.Err)
					require.Equal(t, e.cluster.CoordinatorFor("orders"), r.Node)
					synctest.Wait()
				}
				require.NoError(t, e.c.Lane().Do(within(t), initCall("orders")).Err)
				if c.failure != 0 {
					// One of the first three queries can wait for kgo's metadata, so the third fault can hit a later one.
					sparesCoordinator := func(f *faultnet.Fault) {
						coordinator := e.cluster.CoordinatorFor("orders")
						f.Match = func(r faultnet.Request) bool { return r.Node != coordinator }
					}
					e.fault(findCoord, c.failure, times(3), code(kerr.CoordinatorNotAvailable.Code), sparesCoordinator)
				}
				before, began := e.nw.Requests(findCoord), time.Now()
				confirm()
				require.Equal(t, c.takes, time.Since(began))
				require.LessOrEqual(t, e.nw.Requests(findCoord)-before, c.queries)
			})
		})
	}
}
