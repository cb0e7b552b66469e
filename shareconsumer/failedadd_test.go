package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// addsOfCommit makes an add of the open transaction fail once, commits, and returns how many adds Commit has sent.
func (k *kit) addsOfCommit(s *txnsession.Session) int {
	k.Helper()
	moved := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.NotCoordinator.Code})
	offsets := map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: 1}}}
	require.NoError(k, s.SendOffsets(k.Ctx(), offsets, txnsession.Unfenced(k.Topic+"-offsets")))
	require.Equal(k, 1, moved.Hits())
	before := k.Requests(kmsg.AddOffsetsToTxn)
	require.NoError(k, s.Commit(k.Ctx()))
	return k.Requests(kmsg.AddOffsetsToTxn) - before
}

// The session cannot add a share partition again, so it would commit a forgotten transaction in part.
func TestCommitWithStagedAcknowledgementsRepeatsNoAdd(t *testing.T) {
	modes(t, func(k *kit) {
		_, s, _ := k.staged(1)
		require.Zero(k, k.addsOfCommit(s))
	})
}

// Claims are ordinary records, whose partition the session can add again.
func TestCommitWithClaimsRepeatsItsAdds(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		recs := k.poll(c, 1)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		require.Equal(k, 1, k.addsOfCommit(s))
	})
}
