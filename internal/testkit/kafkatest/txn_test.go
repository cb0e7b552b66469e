package kafkatest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

func TestDescribeTxnAndConsoleConsume(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Latest())
	topic := kafkatest.Topic(t, c, 1)
	id := kafkatest.UniqueID(t)
	cl := client(t, c.Opts(), kgo.TransactionalID(id))
	ctx := bounded(t)

	require.NoError(t, cl.BeginTransaction())
	produce(t, cl, topic, "aborted")
	require.NoError(t, cl.EndTransaction(ctx, kgo.TryAbort))
	txn, err := kafkatest.AwaitTxn(ctx, c, id)
	require.NoError(t, err)
	require.Equal(t, "CompleteAbort", txn.State)

	require.NoError(t, cl.BeginTransaction())
	produce(t, cl, topic, "a", "b")
	txn, err = kafkatest.DescribeTxn(ctx, c, id)
	require.NoError(t, err)
	pid, epoch, err := cl.ProducerID(ctx)
	require.NoError(t, err)
	require.Equal(t, kafkatest.Txn{
		TransactionalID: id, State: "Ongoing", ProducerID: pid, Epoch: epoch, Topics: map[string][]int32{topic: {0}},
	}, txn)

	require.NoError(t, cl.EndTransaction(ctx, kgo.TryCommit))
	want := []string{"a", "b"}
	console, err := kafkatest.ConsoleConsume(ctx, c, topic)
	require.NoError(t, err)
	require.Equal(t, want, console)
	console, err = c.HastyConsole(ctx, topic, len(want))
	require.NoError(t, err)
	require.Equal(t, want, console, "a consumer that times out early is run again")
}

func TestDescribeAnUnknownTxn(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Latest())
	_, err := kafkatest.DescribeTxn(bounded(t), c, kafkatest.UniqueID(t))
	require.ErrorIs(t, err, kerr.TransactionalIDNotFound)
}

func TestJavaLeavesATransactionThatFlinkCommits(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Latest())
	topic := kafkatest.Topic(t, c, 1)
	id := kafkatest.UniqueID(t)
	ctx := bounded(t)

	open, err := kafkatest.JavaOpenTxn(ctx, c, id, topic, 2)
	require.NoError(t, err)
	txn, err := kafkatest.DescribeTxn(ctx, c, id)
	require.NoError(t, err)
	require.Equal(t, "Ongoing", txn.State)
	require.Equal(t, kafkatest.OpenTxn{TransactionalID: id, ProducerID: txn.ProducerID, Epoch: txn.Epoch}, open)
	got, err := readback.Committed(ctx, c.Opts(), topic)
	require.NoError(t, err)
	require.Empty(t, got)

	require.NoError(t, kafkatest.FlinkCommit(ctx, c, open))
	got, err = readback.Committed(ctx, c.Opts(), topic)
	require.NoError(t, err)
	require.Equal(t, []string{"java-0", "java-1"}, values(got))

	open.Epoch = 1000
	require.Error(t, kafkatest.FlinkCommit(ctx, c, open), "a program that fails is an error")
}
