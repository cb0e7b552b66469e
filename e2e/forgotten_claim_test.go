package e2e_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// testPreparedClaimWithForgottenOutput shows a limit that docs/reference/claim-log.md states. Nobody repeats the adds of
// a prepared transaction, so its claim commits without the output in a partition that the coordinator has forgotten.
func testPreparedClaimWithForgottenOutput(t *testing.T, c *kafkatest.Cluster) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	k := newForgetfulKit(t, c)
	input, group, log := kafkatest.Topic(k, c, 1), kafkatest.UniqueID(k), kafkatest.UniqueID(k)
	nc := k.Client()
	require.NoError(t, shareconsumer.CreateClaimLog(k.Ctx(), nc, log, nil))
	require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), nc, group, map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
	order := record(0, "order")
	order.Topic = input
	require.NoError(t, k.plain.ProduceSync(k.Ctx(), order).FirstErr())
	consumer, err := shareconsumer.New(nc, group, shareconsumer.Topics(input), shareconsumer.ClaimLog(log), shareconsumer.AutoRenew())
	require.NoError(t, err)
	defer consumer.Close(k.Ctx())
	batch, err := consumer.Poll(k.Ctx(), 1)
	require.NoError(t, err)

	writer := k.ready(nc)
	p := k.producer(writer)
	k.open(writer, p, "remembered")
	require.NoError(t, consumer.AcknowledgeTransactionally(k.Ctx(), writer, shareconsumer.Accept(batch.Records...)...))
	var prepared txnsession.PreparedTxn
	k.forgetNextAdd(func(ctx context.Context) (err error) {
		if err := p.ProduceSync(ctx, record(1, "forgotten")).FirstErr(); err != nil {
			return err
		}
		prepared, err = writer.Prepare(ctx)
		return err
	})
	require.NoError(t, writer.Close(k.Ctx()))
	resumed, err := txnsession.ResumePrepared(k.Client(), prepared)
	require.NoError(t, err)
	require.NoError(t, resumed.Commit(k.Ctx()))

	batch, err = consumer.Poll(k.Ctx(), 1)
	require.NoError(t, err)
	require.Len(t, batch.Skipped, 1, "the order is finished")
	require.NotContains(t, testkit.Values(k.Visible()), "forgotten")
}
