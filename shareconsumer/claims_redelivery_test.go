package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// A member loses its locks, and gets the same records again. A transaction with both copies would
// have their output twice.
func TestTransactionTakesARecordOnce(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1")
		c, s := k.member("a")
		recs := k.poll(c, 2)
		lost := k.inject(kmsg.ShareFetch, faultnet.CutBefore, 1, 0)
		again := k.poll(c, 2)
		require.Equal(k, 1, lost.Hits())
		require.Equal(k, values(recs), values(again))

		require.NoError(k, s.Begin(k.Ctx()))
		both := shareconsumer.Accept(append(again, recs...)...)
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, both...), shareconsumer.ErrDuplicate)
		k.stage(c, s, again...)
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), shareconsumer.ErrDuplicate)
		require.NoError(k, s.Commit(k.Ctx()))
	})
}
