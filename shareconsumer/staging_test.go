package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/shareconsumer"
)

// The transaction ends, and another begins, while records are being acknowledged:
// they are in the new one, and in no Poll.
func TestTransactionChangesWhileAcknowledging(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(2)
		require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs[0])...))
		c.BeforeStaging(func() {
			require.NoError(k, s.Abort(k.Ctx()))
			require.NoError(k, s.Begin(k.Ctx()))
		})
		require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs[1])...))
		again := k.poll(c, 1)
		require.Equal(k, recs[0].Value, again[0].Value, "what the first one had")
		k.nothing(c, 300*time.Millisecond)
		require.NoError(k, s.Commit(k.Ctx()))
		again[0].Ack(kgo.AckAccept)
		k.flush(c)
		require.NoError(k, c.Close(k.Ctx()))
		k.nothing(k.consumer(), 300*time.Millisecond)
	})
}

// A record that is acknowledged in another way before the session hears of the call
// is not taken into the transaction, which continues without it.
func TestAcknowledgedWhileAcknowledging(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(1)
		c.BeforeStaging(func() { recs[0].Ack(kgo.AckRelease) })
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), shareconsumer.ErrNotHeld)
		require.Zero(k, k.Net.Requests(wire.TxnShareAcknowledgeKey))
		require.NoError(k, s.Commit(k.Ctx()), "there is nothing in it")
		k.flush(c)
		require.Equal(k, recs[0].Value, k.poll(c, 1)[0].Value, "it was released")
	})
}
