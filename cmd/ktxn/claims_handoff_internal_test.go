package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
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
