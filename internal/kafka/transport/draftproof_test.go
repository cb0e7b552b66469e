package transport_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func draftInit(set func(*wire.InitProducerIDRequest)) func() kmsg.Request {
	return func() kmsg.Request {
		req := wire.NewInitProducerIDRequest()
		set(req)
		return req
	}
}

// draftNumbers advertises every key and version of the drafts, as a future Kafka might for requests of
// its own.
var draftNumbers = []func(*faultnet.Fault){
	apiKey(initProducerID, wire.MaxInitProducerIDVersion+1), apiKey(wire.TxnHeartbeatKey, 0),
	apiKey(wire.AddShareAcksToTxnKey, 0), apiKey(wire.TxnShareAcknowledgeKey, 0),
}

func TestADraftGoesOnlyToABrokerWithItsProof(t *testing.T) {
	t.Parallel()
	for name, draft := range map[string]struct {
		feature string
		request func() kmsg.Request
	}{
		"TxnHeartbeat":        {wire.TxnHeartbeatProof.Feature, func() kmsg.Request { return wire.NewTxnHeartbeatRequest() }},
		"AddShareAcksToTxn":   {wire.TxnShareAcksProof.Feature, func() kmsg.Request { return wire.NewAddShareAcksToTxnRequest() }},
		"TxnShareAcknowledge": {wire.TxnShareAcksProof.Feature, func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() }},
		"session timeout":     {wire.TxnHeartbeatProof.Feature, draftInit(func(r *wire.InitProducerIDRequest) { r.TransactionSessionTimeoutMillis = 1 })},
		"keep prepared":       {wire.KeepPreparedProof.Feature, draftInit(func(r *wire.InitProducerIDRequest) { r.KeepPreparedTxn = true })},
		"two-phase":           {"users.2pc", draftInit(func(r *wire.InitProducerIDRequest) { r.Enable2Pc = true })},
	} {
		for _, lanes := range []int{0, 1} {
			t.Run(name+"/lanes="+strconv.Itoa(lanes), func(t *testing.T) {
				e := start(t, func(o *transport.Options) {
					o.CoordinatorLanes = lanes
					if name == "two-phase" {
						o.Drafts = map[string]wire.Proof{transport.CapTwoPhaseCommit: {Feature: draft.feature, MinLevel: 1}}
					}
				})
				e.nw.RegisterRequest(draft.request)
				received := e.fault(draft.request().Key(), faultnet.Answer, times(faultnet.Forever))
				proven := e.announce(append([]func(*faultnet.Fault){atNode(0), feature(draft.feature, 1)}, draftNumbers...)...)
				e.announce(draftNumbers...)
				lane := e.c.Lane()
				send := func(node int32) transport.Result {
					return lane.Do(within(t), transport.Call{Target: transport.Node(node), New: draft.request})
				}

				res := send(1)
				require.ErrorContains(t, res.Err, draft.feature)
				require.ErrorIs(t, res.Err, kerr.UnsupportedVersion)
				require.Equal(t, transport.ClassUnsupported, res.Class)
				require.False(t, res.Sent)
				require.NoError(t, send(0).Err)
				queries := e.nw.Requests(apiVersions)
				require.NoError(t, send(0).Err)
				require.Equal(t, queries, e.nw.Requests(apiVersions), "the proof is cached")

				// The broker restarts with another release.
				addr, _ := e.nw.Addr(0)
				e.nw.Down(addr)
				proven.Remove()
				e.nw.Up(addr)
				require.Error(t, send(0).Err)
				require.ErrorIs(t, send(0).Err, kerr.UnsupportedVersion)
				require.Equal(t, 2, received.Hits())
			})
		}
	}
}

func TestTwoPhaseCommitUsesVersion6WhateverIsAdvertised(t *testing.T) {
	e := start(t)
	request := draftInit(func(r *wire.InitProducerIDRequest) { r.Enable2Pc = true })
	e.nw.RegisterRequest(request)
	e.fault(initProducerID, faultnet.Answer)
	e.announce(draftNumbers...)
	res := e.c.Lane().Do(within(t), transport.Call{Target: transport.Node(0), New: request})
	require.NoError(t, res.Err)
	require.EqualValues(t, wire.TwoPhaseCommitVersion, res.Version)
}
