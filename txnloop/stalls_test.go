package txnloop_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestStatusAsJSON(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for want, st := range map[string]txnloop.Status{
		`{"ready": false, "paused": false, "stuck": false, "err": null, "partitions": null}`: {},
		`{"ready": true, "paused": false, "stuck": false, "err": "no \"orders\"", "last_commit": "2026-01-02T03:04:05Z", "partitions": [
			{"topic": "in", "partition": 0, "offset": 2, "lag": 3, "blocked_since": "2026-01-02T03:04:05Z"},
			{"topic": "in", "partition": 1, "offset": -1, "lag": -1}]}`: {
			Ready: true, Err: errors.New(`no "orders"`), LastCommit: at,
			Partitions: []txnloop.PartitionStatus{{Topic: "in", Offset: 2, Lag: 3, BlockedSince: at}, {Topic: "in", Partition: 1, Offset: -1, Lag: -1}},
		},
	} {
		got, err := json.Marshal(st)
		require.NoError(t, err)
		require.JSONEq(t, want, string(got))
	}
}

func TestCallThatIgnoresItsContextIsStuck(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
		k.produce(1)
		called, release := make(chan struct{}, 1), make(chan struct{})
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			select {
			case called <- struct{}{}:
			default:
			}
			<-release
			return k.mirror(ctx, tx, recs)
		}, txnloop.HandlerTimeout(5*time.Second))
		<-called
		k.pass(14 * time.Second)
		early := p.Status()
		k.pass(2 * time.Second)
		late := p.Status()
		close(release)
		require.False(k, early.Stuck)
		require.True(k, late.Stuck)
		k.finished()
		require.False(k, p.Status().Stuck)
	})
}

// A liveness probe that failed here would restart every pod in a broker outage.
func TestCallThatWaitsForABrokerIsNotStuck(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
		p := k.process()
		var outage func()
		outage = func() { p.net.BlackholeAll(); outage = func() {} }
		k.produce(1)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			outage()
			if _, err := tx.Enlist(participant{make(chan txnsession.Verdict, 1)}, txnsession.PhaseWork); err != nil {
				return txnloop.Retriable(err)
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.HandlerTimeout(time.Second))
		for range 120 {
			k.pass(time.Second)
			require.False(k, p.Status().Stuck)
		}
		require.Error(k, p.Status().Err)
		p.net.HealAll()
		k.finished()
	})
}

// The group has not expelled the dead member, whose open transaction claims the records.
func TestRecordsThatWaitForADeadMembersClaimAreReported(t *testing.T) {
	patient := withClaims
	patient.cluster = []txntest.Opt{txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
		"group.share.heartbeat.interval.ms": "500", "group.share.session.timeout.ms": "45000",
	}))}
	on(t, []setup{patient}, 1, func(k *kit) {
		k.produce(3)
		killed := k.process()
		commit := killed.inject(kmsg.EndTxn, faultnet.CutBefore, faultnet.Forever, 0)
		killed.run(k.source(), k.mirror, txnloop.HandlerTimeout(5*time.Minute), txnloop.StopTimeout(0))
		require.NoError(k, commit.WaitHits(k.Context(), 1))
		killed.net.DownAll()
		killed.cancel()
		p := k.run(k.mirror)
		st := p.requireReported()
		require.True(k, st.Ready)
		require.ErrorContains(k, st.Err, `partition 0 of topic "in": offset 0: waiting for the claim log`)
		k.finished()
		p.awaitHealthy()
	})
}

func TestInputBehindAnOpenTransactionIsReported(t *testing.T) {
	on(t, embeddedGroups, 1, func(k *kit) {
		upstream := k.kgo(kgo.TransactionalID("upstream"), kgo.TransactionTimeout(10*time.Minute))
		p := k.run(k.mirror)
		p.awaitPartitions(1)
		for range 5 { // slow, but alive
			require.NoError(k, upstream.BeginTransaction())
			k.produceBy(upstream, 2)
			k.pass(25 * time.Second)
			require.EqualValues(k, 2, p.Status().Partitions[0].Lag)
			require.NoError(k, upstream.EndTransaction(k.Context(), kgo.TryCommit))
		}
		require.Empty(k, p.failed("poll"))

		require.NoError(k, upstream.BeginTransaction())
		k.produceBy(upstream, 2)
		k.produce(3)
		k.pass(45 * time.Second)
		st := p.Status()
		require.True(k, st.Ready)
		require.ErrorContains(k, st.Err, `partition 0 of topic "in": a producer's open transaction at offset 15`)
		require.Equal(k, []txnloop.PartitionStatus{{Topic: k.in, Offset: 15, Lag: 5}}, st.Partitions)

		require.NoError(k, upstream.EndTransaction(k.Context(), kgo.TryCommit))
		k.finished()
		p.awaitHealthy()
		require.Zero(k, p.Status().Partitions[0].Lag)
	})
}

// Each poll takes records from a fetch that is older than the later input.
func TestLagDoesNotJumpUnderABacklog(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2000)
		p := k.run(k.taking(time.Second), txnloop.MaxRecords(10), txnloop.MaxBufferedBytes(20_000))
		p.awaitRecords(10)
		k.produce(1000)
		k.pass(5 * time.Second)
		for range 100 {
			k.pass(300 * time.Millisecond)
			st := p.Status().Partitions[0]
			require.EqualValues(k, 3000, st.Offset+st.Lag)
		}
	})
}

// The member loses a lock without noticing, and another member finishes the record. The broker ignores
// renewals of finished records, so only the rejected transactions show that the lock is gone.
func TestRecordThatAnotherMemberFinishedIsNotRetriedForever(t *testing.T) {
	on(t, []setup{withKIP1289}, 1, func(k *kit) {
		k.produce(1)
		calls, proceed := new(callLog), make(chan struct{})
		slow := k.run(calls.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			<-proceed
			return k.mirror(ctx, tx, recs)
		}))
		k.pass(time.Second)
		k.embedded.LoseShareState(k.group)
		other := k.run(k.mirror)
		other.awaitRecords(1)
		require.NoError(k, other.stop())
		close(proceed)
		require.ErrorIs(k, slow.awaitFailure("commit").Err, kerr.InvalidRecordState)

		k.pass(time.Minute)
		before := calls.count()
		k.pass(time.Minute)
		require.Equal(k, before, calls.count())
		k.produce(1)
		k.finished()
	})
}
