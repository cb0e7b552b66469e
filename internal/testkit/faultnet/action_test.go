package faultnet_test

import (
	"io"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// onInit returns a fault that matches InitProducerId.
func onInit(a faultnet.Action) faultnet.Fault {
	return faultnet.Fault{Key: initKey, Node: faultnet.Any, Action: a}
}

func TestCutBeforeKeepsTheRequestFromTheBroker(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.CutBefore))

	_, err := w.initTxn()
	require.ErrorIs(t, err, io.EOF)
	require.Equal(t, 1, inj.Hits())
	require.NoError(t, inj.Err())
	got := w.last(initKey)
	require.Equal(t, faultnet.CutBefore, got.Action)
	require.False(t, got.Delivered)
	require.False(t, got.Served)
	require.False(t, got.Responded)

	require.Equal(t, before+1, w.epoch(), "the request was applied")
	require.Equal(t, 1, inj.Hits(), "the fault outlived its times")
	require.EqualValues(t, 2, w.seen[initKey].Load())
	require.Equal(t, 3, w.net.Requests(initKey))
}

func TestCutAfterAppliesTheRequest(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.CutAfter))

	_, err := w.initTxn()
	require.ErrorIs(t, err, io.EOF)
	require.Equal(t, 1, inj.Hits())
	got := w.last(initKey)
	require.Equal(t, faultnet.CutAfter, got.Action)
	require.True(t, got.Delivered)
	require.True(t, got.Served)
	require.False(t, got.Responded)

	require.Equal(t, before+2, w.epoch(), "the request was not applied")
}

func TestRefuseFailsTheWriteAndTheNextDial(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.Refuse))

	_, err := w.initTxn()
	require.ErrorIs(t, err, syscall.ECONNRESET)
	_, err = w.initTxn()
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	require.Equal(t, 1, inj.Hits())
	require.False(t, w.last(initKey).Delivered)

	require.Equal(t, before+1, w.epoch(), "a refused request was applied")
}

func TestRefuseOfAnyKeyCountsDials(t *testing.T) {
	w := newWorld(t, 1)
	addr := w.cluster.ListenAddrs()[0]
	inj := w.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: 2, Action: faultnet.Refuse})
	for want := 1; want <= 2; want++ {
		_, err := w.net.Dial(w.ctx, "tcp", addr)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		require.Equal(t, want, inj.Hits())
	}
	conn, err := w.net.Dial(w.ctx, "tcp", addr)
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}

func TestRemoveCancelsPendingDialFailures(t *testing.T) {
	w := newWorld(t, 1)
	inj := w.net.Inject(onInit(faultnet.Refuse))
	_, err := w.initTxn()
	require.ErrorIs(t, err, syscall.ECONNRESET)
	inj.Remove()
	inj.Remove()
	w.epoch()
}

func TestCutLateDeliversAfterLaterRequests(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.CutLate))

	_, err := w.initTxn()
	require.ErrorIs(t, err, io.EOF)
	require.Equal(t, 1, inj.Hits())
	late := w.last(initKey)
	require.Equal(t, before+1, w.epoch(), "the late request was early")

	inj.Release()
	require.NoError(t, w.net.Wait(w.ctx, func(log []faultnet.Request) bool { return log[late.Seq-1].Served }))
	require.Equal(t, before+3, w.epoch(), "the late request was not applied")
}

func TestCutLateNeverArrivesOnceItsBrokerIsDown(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.CutLate))
	_, err := w.initTxn()
	require.ErrorIs(t, err, io.EOF)

	w.net.DownAll()
	w.net.UpAll()
	inj.Release()
	require.Equal(t, before+1, w.epoch())
}

func TestDelayHoldsTheResponseUntilRelease(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.Delay))

	response := w.epochLater()
	require.NoError(t, inj.WaitApplied(w.ctx))
	require.EqualValues(t, 2, w.seen[initKey].Load())
	require.Empty(t, response)
	require.False(t, w.last(initKey).Responded)

	inj.Release()
	require.Equal(t, before+1, <-response)
	require.True(t, w.last(initKey).Responded)
}

func TestDelayRequestHoldsTheRequest(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.DelayRequest))

	response := w.epochLater()
	require.NoError(t, inj.WaitHits(w.ctx, 1))
	other := w.newClient() // on connections of its own
	_, err := initRequest().RequestWith(w.ctx, other)
	require.NoError(t, err)
	require.EqualValues(t, 2, w.seen[initKey].Load(), "the held request was let through")
	require.False(t, w.last(initKey).Action == faultnet.DelayRequest && w.last(initKey).Delivered)

	inj.Release()
	require.Equal(t, before+2, <-response)
}

func TestDelayRequestIsDroppedWithItsConnection(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.DelayRequest))
	conn, err := w.net.Dial(w.ctx, "tcp", w.cluster.ListenAddrs()[0])
	require.NoError(t, err)
	_, err = conn.Write(frameOf(1, initRequest()))
	require.NoError(t, err)
	require.Equal(t, 1, inj.Hits())
	require.NoError(t, conn.Close())
	inj.Release()
	require.Equal(t, before+1, w.epoch())
}

func TestDuplicateReachesTheBrokerTwice(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	inj := w.net.Inject(onInit(faultnet.Duplicate))

	first := w.epoch()
	require.Equal(t, 1, inj.Hits())
	require.Equal(t, before+1, first, "the client was given the second response")
	require.Equal(t, before+3, w.epoch(), "on the same connection, the second response was not dropped")
	require.EqualValues(t, 4, w.seen[initKey].Load())
	require.Equal(t, 3, w.net.Requests(initKey))
}

func TestAnswerKeepsTheRequestFromTheBroker(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	f := onInit(faultnet.Answer)
	f.Code = kerr.ConcurrentTransactions.Code
	f.Times = 2
	inj := w.net.Inject(f)
	for range 2 {
		resp, err := w.initTxn()
		require.NoError(t, err)
		require.Equal(t, f.Code, resp.ErrorCode)
		require.EqualValues(t, -1, resp.ProducerID)
	}
	require.Equal(t, 2, inj.Hits())
	got := w.last(initKey)
	require.True(t, got.Responded)
	require.False(t, got.Served)
	require.False(t, got.Delivered)
	response, err := got.DecodeResponse()
	require.NoError(t, err)
	require.Equal(t, f.Code, response.(*kmsg.InitProducerIDResponse).ErrorCode)
	require.Equal(t, before+1, w.epoch())
}

func TestAnswerAfterAppliesTheRequest(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	f := onInit(faultnet.AnswerAfter)
	f.Code = kerr.CoordinatorLoadInProgress.Code
	inj := w.net.Inject(f)
	resp, err := w.initTxn()
	require.NoError(t, err)
	require.Equal(t, f.Code, resp.ErrorCode)
	require.Equal(t, 1, inj.Hits())
	require.True(t, w.last(initKey).Served)
	require.Equal(t, before+2, w.epoch())
}

func TestRewriteEditsTheResponse(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	f := onInit(faultnet.Rewrite)
	f.Edit = func(req kmsg.Request, resp kmsg.Response) {
		if *req.(*kmsg.InitProducerIDRequest).TransactionalID == "txn" {
			resp.(*kmsg.InitProducerIDResponse).ProducerEpoch += 100
		}
	}
	inj := w.net.Inject(f)
	require.Equal(t, before+101, w.epoch())
	require.Equal(t, 1, inj.Hits())
	require.Equal(t, before+2, w.epoch())
}

func TestRewriteEditsTheRequest(t *testing.T) {
	w := newWorld(t, 1)
	before := w.epoch()
	f := onInit(faultnet.Rewrite)
	f.EditRequest = func(req kmsg.Request) {
		req.(*kmsg.InitProducerIDRequest).TransactionalID = kmsg.StringPtr("an ID of another length")
	}
	inj := w.net.Inject(f)
	resp, err := w.initTxn()
	require.NoError(t, err)
	require.Zero(t, resp.ErrorCode)
	require.Zero(t, resp.ProducerEpoch, "of the other ID")
	require.Equal(t, 1, inj.Hits())
	require.Equal(t, before+1, w.epoch(), "the broker received the unedited request")
}

func TestSkipTimesAndOrderOfFaults(t *testing.T) {
	w := newWorld(t, 1)
	first, second := onInit(faultnet.Answer), onInit(faultnet.Answer)
	first.Skip, first.Code = 1, 51
	second.Times, second.Code = faultnet.Forever, 15
	a, b := w.net.Inject(first), w.net.Inject(second)
	var codes []int16
	for range 4 {
		resp, err := w.initTxn()
		require.NoError(t, err)
		codes = append(codes, resp.ErrorCode)
	}
	require.Equal(t, []int16{15, 51, 15, 15}, codes)
	require.Equal(t, 1, a.Hits())
	require.Equal(t, 3, b.Hits())
	b.Remove()
	w.epoch()
}

func TestMatchSeesTheBody(t *testing.T) {
	w := newWorld(t, 1)
	f := onInit(faultnet.Answer)
	f.Code = 51
	f.Match = func(r faultnet.Request) bool {
		req, err := r.Decode()
		return err == nil && *req.(*kmsg.InitProducerIDRequest).TransactionalID == "other"
	}
	inj := w.net.Inject(f)
	w.epoch()
	require.Zero(t, inj.Hits())
	req := initRequest()
	req.TransactionalID = kmsg.StringPtr("other")
	resp, err := w.request(req)
	require.NoError(t, err)
	require.EqualValues(t, 51, resp.(*kmsg.InitProducerIDResponse).ErrorCode)
	require.Equal(t, 1, inj.Hits())
}

func TestFaultsByNode(t *testing.T) {
	w := newWorld(t, 3)
	f := faultnet.Fault{Key: apiVersionsKey, Node: 1, Action: faultnet.Answer, Times: faultnet.Forever, Code: 41}
	inj := w.net.Inject(f)
	for node := range 3 {
		_, err := w.client.Broker(node).Request(w.ctx, kmsg.NewPtrListTransactionsRequest())
		if node == 1 {
			require.Error(t, err)
		} else {
			require.NoError(t, err)
		}
	}
	require.Positive(t, inj.Hits())
	for _, r := range w.net.Log() {
		if r.Action != 0 {
			require.EqualValues(t, 1, r.Node)
			addr, ok := w.net.Addr(1)
			require.True(t, ok)
			require.Equal(t, addr, r.Addr)
		}
	}
}

func TestUnknownActionIsReported(t *testing.T) {
	w := newWorld(t, 1)
	inj := w.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any})
	require.Error(t, inj.Err())
	w.epoch()
	require.Zero(t, inj.Hits())
}
