package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// beginWithoutRepair takes over the ID "writer", and writes a value. It stands for the cases that the repair misses.
func (k *hangKit) beginWithoutRepair(value string) (*netclient.Client, *txnsession.Session) {
	k.t.Helper()
	ctx := k.t.Context()
	nc, err := k.fake.NewClient(netclient.RepairLostMarkers(false))
	require.NoError(k.t, err)
	k.t.Cleanup(nc.Close)
	s, err := txnsession.New(nc, "writer", txnsession.TransactionTimeout(10*time.Minute))
	require.NoError(k.t, err)
	k.t.Cleanup(func() { s.Close(ctx) })
	p, err := producer.For(s, kgo.DefaultProduceTopic(k.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k.t, err)
	require.NoError(k.t, s.Initialize(ctx))
	require.NoError(k.t, s.Begin(ctx))
	require.NoError(k.t, p.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
	return nc, s
}

// prepareClaimAndDie prepares a transaction that has a bill and the claim of an order.
func (k *hangKit) prepareClaimAndDie() txnsession.PreparedTxn {
	k.t.Helper()
	ctx := k.t.Context()
	nc, s := k.beginWithoutRepair("bill")
	defer nc.Close()
	require.NoError(k.t, shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil))
	require.NoError(k.t, shareconsumer.SetGroupConfig(ctx, nc, "billing", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
	require.NoError(k.t, k.client().ProduceSync(ctx, &kgo.Record{Topic: "orders"}).FirstErr())
	consumer, err := shareconsumer.New(nc, "billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
	require.NoError(k.t, err)
	k.t.Cleanup(func() { _ = consumer.Close(ctx) }) // fails, because its netclient is closed
	batch, err := consumer.Poll(ctx, 1)
	require.NoError(k.t, err)
	require.NoError(k.t, consumer.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(batch.Records...)...))
	prepared, err := s.Prepare(ctx)
	require.NoError(k.t, err)
	return prepared
}

func TestPreparedClaimKeepsItsOutputIfHangingRunsBeforeTheWriterRestarts(t *testing.T) {
	for name, want := range map[string][]string{"as advised": {"bill"}, "restarted first": nil} {
		t.Run(name, func(t *testing.T) {
			k := embeddedHangKit(t, txntest.SeedTopics(1, "orders"))
			prepared := k.prepareClaimAndDie()
			restore, err := k.fake.TakeOffline(k.topic, 0)
			require.NoError(t, err)
			nc, err := k.fake.NewClient()
			require.NoError(t, err)
			defer nc.Close()
			committer, err := txnsession.ResumePrepared(nc, prepared)
			require.NoError(t, err)
			require.NoError(t, committer.Commit(t.Context()))
			restore()

			if name == "as advised" {
				k.paste(exitOK, k.finding().Fix)
			}
			_, restarted := k.beginWithoutRepair("aborted")
			require.NoError(t, restarted.Abort(t.Context()))
			k.expect(t, exitOK, "hanging", "--older-than", "0")
			require.ElementsMatch(t, want, k.visible(0))
		})
	}
}

func TestReplayedRecordIsProcessedOnlyOnceItsCauseIsFixed(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad order"))
	require.Equal(t, 1, k.failuresOf("billing", 1))
	k.replay(exitOK)
	require.Equal(t, 1, k.failuresOf("billing", 1), "the handler is unchanged")

	k.replay(exitOK)
	ctx, stop := context.WithCancel(k.Ctx())
	defer stop()
	var handled []string
	fixed, err := txnloop.New(k.Client(), txnloop.ConsumerGroup("billing", []string{k.input}),
		txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			handled = append(handled, string(r.Value))
			stop()
			return nil
		}), txnloop.DeadLetters(k.letters))
	require.NoError(t, err)
	require.NoError(t, fixed.Run(ctx))
	require.Equal(t, []string{"bad order"}, handled)
	require.Len(t, k.committed(k.letters), 2)
}
