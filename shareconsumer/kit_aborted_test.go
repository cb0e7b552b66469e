package shareconsumer_test

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// batchInTransaction is like transaction, but writes n records as one batch.
func (k *kit) batchInTransaction(end kgo.TransactionEndTry, n int) {
	k.Helper()
	cl, flush := k.oneBatch(slices.Repeat([]string{"in a transaction"}, n), kgo.TransactionalID("batch-"+k.group))
	defer cl.Close()
	require.NoError(k, cl.BeginTransaction())
	flush()
	require.NoError(k, cl.EndTransaction(k.Ctx(), end))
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
