package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestCommandEndsAPreparedTransactionWithAClaim(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.Needs(kafkatest.ShareGroups)
		log, group, nc := kafkatest.UniqueID(t), kafkatest.UniqueID(t), k.Client()
		require.NoError(t, shareconsumer.CreateClaimLog(k.Ctx(), nc, log, nil))
		require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), nc, group, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		}))
		k.produce(k.order(0, "a", "1"))
		consumer, err := shareconsumer.New(nc, group, shareconsumer.Topics(k.input), shareconsumer.ClaimLog(log), shareconsumer.AutoRenew())
		require.NoError(t, err)
		defer consumer.Close(k.Ctx())
		handOff := func() txnsession.PreparedTxn {
			batch, err := consumer.Poll(k.Ctx(), 0)
			require.NoError(t, err)
			require.Len(t, batch.Records, 1)
			session := k.Session(nc, kafkatest.UniqueID(t))
			defer session.Close(k.Ctx())
			require.NoError(t, session.Initialize(k.Ctx()))
			require.NoError(t, session.Begin(k.Ctx()))
			require.NoError(t, consumer.AcknowledgeTransactionally(k.Ctx(), session, shareconsumer.Accept(batch.Records...)...))
			prepared, err := session.Prepare(k.Ctx())
			require.NoError(t, err)
			return prepared
		}

		k.ktxn(exitOK, "abort", "--yes", handOff().String())
		k.ktxn(exitOK, "commit", handOff().String())
		batch, err := consumer.Poll(k.Ctx(), 0)
		require.NoError(t, err)
		require.Empty(t, batch.Records)
		require.Len(t, batch.Skipped, 1)
	})
}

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

// docs/reference/claim-log.md advises running hanging before the writers restart.
func TestPreparedClaimKeepsItsOutputIfHangingRunsBeforeTheWriterRestarts(t *testing.T) {
	for name, want := range map[string][]string{"repaired first": {"bill"}, "restarted first": nil} {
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

			if name == "repaired first" {
				k.paste(exitOK, k.finding().Fix)
			}
			_, restarted := k.beginWithoutRepair("aborted")
			require.NoError(t, restarted.Abort(t.Context()))
			k.expect(t, exitOK, "hanging", "--older-than", "0")
			require.ElementsMatch(t, want, k.visible(0))
		})
	}
}
