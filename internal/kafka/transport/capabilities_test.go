package transport_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestSupports(t *testing.T) {
	t.Parallel()
	supports := func(t *testing.T, e *env, capability string) bool {
		t.Helper()
		ok, err := e.c.Supports(within(t), capability)
		require.NoError(t, err)
		return ok
	}
	all := []string{
		transport.CapTransactionsV2, transport.CapShareGroups, transport.CapTwoPhaseCommit,
		transport.CapKeepPrepared, transport.CapTxnHeartbeat, transport.CapTxnShareAcks, transport.CapShareAcksHeld,
	}
	for name, tc := range map[string]struct {
		opts     []any
		announce []func(*faultnet.Fault)
		want     []bool
	}{
		"a broker of today": {
			want: []bool{true, true, false, false, false, false, false},
		},
		"a broker of old": {
			opts: []any{kfake.MaxVersions(kversion.V2_8_0())},
			want: []bool{false, false, false, false, false, false, false},
		},
		"under caps": {
			opts:     []any{kgo.MaxVersions(kversion.V3_9_0())},
			announce: []func(*faultnet.Fault){apiKey(initProducerID, wire.TwoPhaseCommitVersion)},
			want:     []bool{false, false, false, false, false, false, false},
		},
		"unstable versions": {
			announce: []func(*faultnet.Fault){apiKey(initProducerID, wire.TwoPhaseCommitVersion)},
			want:     []bool{true, true, true, false, false, false, false},
		},
		"keep prepared": {
			announce: []func(*faultnet.Fault){feature(wire.KeepPreparedProof.Feature, 1), apiKey(initProducerID, wire.TwoPhaseCommitVersion)},
			want:     []bool{true, true, true, true, false, false, false},
		},
		"keys without the features": {
			announce: []func(*faultnet.Fault){apiKey(wire.AddShareAcksToTxnKey, 0), apiKey(wire.TxnShareAcknowledgeKey, 0), apiKey(wire.TxnHeartbeatKey, 0)},
			want:     []bool{true, true, false, false, false, false, false},
		},
		"heartbeat": {
			announce: []func(*faultnet.Fault){feature(wire.TxnHeartbeatProof.Feature, 1), apiKey(wire.TxnHeartbeatKey, 0)},
			want:     []bool{true, true, false, false, true, false, false},
		},
		"features without the keys": {
			announce: []func(*faultnet.Fault){feature(wire.TxnHeartbeatProof.Feature, 1)},
			want:     []bool{true, true, false, false, false, false, false},
		},
		"share acks": {
			announce: []func(*faultnet.Fault){feature(wire.TxnShareAcksProof.Feature, 1), apiKey(wire.AddShareAcksToTxnKey, 0), apiKey(wire.TxnShareAcknowledgeKey, 0)},
			want:     []bool{true, true, false, false, false, true, false},
		},
		"held share acks": {
			announce: []func(*faultnet.Fault){feature(wire.ShareAcksHeldProof.Feature, 1)},
			want:     []bool{true, true, false, false, false, false, true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t, tc.opts...)
			if tc.announce != nil {
				e.announce(tc.announce...)
			}
			var got []bool
			for _, capability := range all {
				got = append(got, supports(t, e, capability))
			}
			require.Equal(t, tc.want, got)
		})
	}

	t.Run("by every broker", func(t *testing.T) {
		e := start(t)
		_, err := e.c.Brokers(within(t))
		require.NoError(t, err)
		e.announce(apiKey(initProducerID, wire.TwoPhaseCommitVersion))
		require.True(t, supports(t, e, transport.CapTwoPhaseCommit))
		// One broker restarts with an older version, which closes its connections.
		e.nw.Reset()
		for node := range int32(2) {
			e.announce(apiKey(initProducerID, wire.TwoPhaseCommitVersion), atNode(node))
		}
		addr, ok := e.nw.Addr(2)
		require.True(t, ok)
		e.nw.Down(addr)
		e.nw.Up(addr)
		require.False(t, supports(t, e, transport.CapTwoPhaseCommit))
	})
	t.Run("noticed immediately", func(t *testing.T) {
		e := start(t)
		require.False(t, supports(t, e, transport.CapTwoPhaseCommit))
		e.announce(apiKey(initProducerID, wire.TwoPhaseCommitVersion))
		require.True(t, supports(t, e, transport.CapTwoPhaseCommit))
	})
	t.Run("not known while a broker is down", func(t *testing.T) {
		e := start(t)
		_, err := e.c.Brokers(within(t))
		require.NoError(t, err)
		addr, ok := e.nw.Addr(1)
		require.True(t, ok)
		e.nw.Down(addr)
		_, err = e.c.Supports(within(t), transport.CapTransactionsV2)
		require.Error(t, err)
		ok, err = e.c.Supports(within(t), transport.CapTwoPhaseCommit)
		require.NoError(t, err)
		require.False(t, ok, "the others suffice for a no")
	})
	t.Run("retried when a response is lost", func(t *testing.T) {
		e := start(t)
		require.True(t, supports(t, e, transport.CapTransactionsV2))
		lost := e.fault(apiVersions, faultnet.CutAfter, atNode(1))
		require.True(t, supports(t, e, transport.CapTransactionsV2))
		require.Equal(t, 1, lost.Hits())
	})
	t.Run("by other proofs", func(t *testing.T) {
		e := start(t, func(o *transport.Options) {
			o.Drafts = map[string]wire.Proof{
				transport.CapTxnHeartbeat: {Feature: "transaction.version", MinLevel: 3, Keys: map[string]int16{"TxnHeartbeat": 3095}},
				transport.CapTxnShareAcks: {Feature: "share.version", MinLevel: 3, Keys: map[string]int16{"TxnShareAcknowledge": 3093}},
			}
		})
		require.Equal(t, int16(3095), e.c.DraftKey("TxnHeartbeat"))
		require.Equal(t, int16(3093), e.c.DraftKey("TxnShareAcknowledge"))
		require.Equal(t, int16(-1), e.c.DraftKey("AddShareAcksToTxn"))
		require.False(t, supports(t, e, transport.CapTxnHeartbeat))
		e.announce(feature("transaction.version", 3), apiKey(3095, 0), apiKey(3093, 0))
		require.True(t, supports(t, e, transport.CapTxnHeartbeat))
		require.False(t, supports(t, e, transport.CapTxnShareAcks))
	})
	t.Run("no such capability", func(t *testing.T) {
		e := start(t)
		_, err := e.c.Supports(within(t), "KIP-0")
		require.ErrorContains(t, err, "KIP-0")
	})
	t.Run("until its context is done", func(t *testing.T) {
		e := start(t)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_, err := e.c.Supports(ctx, transport.CapShareGroups)
		require.ErrorIs(t, err, context.Canceled)
	})
}

func TestBrokers(t *testing.T) {
	e := start(t)
	nodes, err := e.c.Brokers(within(t))
	require.NoError(t, err)
	require.Equal(t, []int32{0, 1, 2}, nodes)
	_, _, err = e.cluster.AddNode(7, 0)
	require.NoError(t, err)
	nodes, err = e.c.Brokers(within(t))
	require.NoError(t, err)
	require.Equal(t, []int32{0, 1, 2, 7}, nodes)
}

func TestDraftOptions(t *testing.T) {
	for name, tc := range map[string]struct {
		capability string
		proof      wire.Proof
		text       string
	}{
		"unknown":    {"KIP-1", wire.Proof{}, "no such capability"},
		"settled":    {transport.CapShareGroups, wire.Proof{}, "not a draft"},
		"no feature": {transport.CapTxnHeartbeat, wire.Proof{Keys: map[string]int16{"TxnHeartbeat": 3095}}, "do not prove support"},
		"level 0":    {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", Keys: map[string]int16{"TxnHeartbeat": 3095}}, "level 0"},
		"no key":     {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", MinLevel: 1}, "no key"},
		"request":    {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", MinLevel: 1, Keys: map[string]int16{"Beat": 3095}}, "Beat"},
		"negative":   {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", MinLevel: 1, Keys: map[string]int16{"TxnHeartbeat": -1}}, "negative"},
		"taken":      {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", MinLevel: 1, Keys: map[string]int16{"TxnHeartbeat": 26}}, "EndTxn"},
		"taken too":  {transport.CapTxnHeartbeat, wire.Proof{Feature: "f", MinLevel: 1, Keys: map[string]int16{"TxnHeartbeat": 78}}, "ShareFetch"},
		"twice": {transport.CapTxnShareAcks, wire.Proof{Feature: "f", MinLevel: 1, Keys: map[string]int16{
			"TxnShareAcknowledge": 3093, "AddShareAcksToTxn": 3093,
		}}, "both"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := transport.New(transport.Options{
				CoordinatorLanes: 1, ProduceLanes: 1,
				Drafts: map[string]wire.Proof{tc.capability: tc.proof},
			})
			require.ErrorContains(t, err, tc.text)
		})
	}
}

// The user's key for a draft has the same name, and the same rows in the retry table, as the
// default one.
func TestDraftsKeepTheirNameAndRows(t *testing.T) {
	const key = 3095
	proof := func(o *transport.Options) {
		o.Drafts = map[string]wire.Proof{
			transport.CapTxnHeartbeat: {Feature: "f", MinLevel: 1, Keys: map[string]int16{"TxnHeartbeat": key}},
		}
	}
	newRequest := func() kmsg.Request {
		req := wire.NewTxnHeartbeatRequest()
		req.ApiKey, req.TransactionalID = key, "id"
		return req
	}
	call := transport.Call{
		Target: transport.TxnCoordinator("id"),
		New:    newRequest,
		Code:   func(r kmsg.Response) (int16, string) { return r.(*wire.TxnHeartbeatResponse).ErrorCode, "" },
	}
	r := start(t, proof).c.Lane().Do(within(t), call)
	require.ErrorContains(t, r.Err, "TxnHeartbeat", "no broker has it")

	e := start(t, proof)
	e.nw.RegisterRequest(newRequest)
	e.announce(feature("f", 1), apiKey(key, 0))
	e.fault(key, faultnet.Answer, code(kerr.InvalidTxnState.Code))
	r = e.c.Lane().Do(within(t), call)
	require.Equal(t, transport.ClassAbortable, r.Class, "%v", r.Err)
}
