package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// If the marker was lost, the one entry between a member's claims may be another member's claim.
func TestLogIsReadAfterADisruption(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0", "1")
		c, s := k.member("a")
		require.NoError(k, k.process(c, s, 1))
		fetches := k.Requests(kmsg.Fetch)
		moved := k.emb.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.NotLeaderForPartition.Code})
		require.NoError(k, k.process(c, s, 1))
		require.Equal(k, 1, moved.Hits())
		require.Greater(k, k.Requests(kmsg.Fetch), fetches)
	})
}
