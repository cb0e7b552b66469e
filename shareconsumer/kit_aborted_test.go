package shareconsumer_test

import (
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// batchInTransaction is like transaction, but writes n records in as few batches as it can.
func (k *kit) batchInTransaction(end kgo.TransactionEndTry, n int) {
	k.Helper()
	cl := k.Kgo(kgo.TransactionalID("batch-"+k.group), kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing())
	defer cl.Close()
	ctx := k.Ctx()
	require.NoError(k, cl.BeginTransaction())
	for range n {
		cl.Produce(ctx, kgo.StringRecord("in a transaction"), nil)
	}
	require.NoError(k, cl.Flush(ctx))
	require.NoError(k, cl.EndTransaction(ctx, end))
	k.AwaitMarkers()
}

// moveTo sets the start offset of partition 0. The group has no members.
func (k *kit) moveTo(offset int64) {
	k.Helper()
	require.Eventually(k, func() bool {
		moved, err := kadm.NewClient(k.raw).AlterShareGroupOffsets(k.Ctx(), k.group, kadm.Offsets{k.Topic: {0: {Topic: k.Topic, At: offset}}})
		return err == nil && moved.Error() == nil
	}, 30*time.Second, 20*time.Millisecond)
}
