package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/ktxn/ktxn/shareconsumer"
)

// The steps are those under "Claim log errors" in docs/reference/errors.md.
func TestGroupContinuesOnceItsTruncatedClaimLogIsRecreated(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.processAndLeave()
		admin := kadm.NewClient(k.raw)
		var all kadm.Offsets
		all.Add(kadm.Offset{Topic: k.log, At: -1})
		deleted, err := admin.DeleteRecords(k.Ctx(), all)
		require.NoError(k, err)
		require.NoError(k, deleted.Error())
		k.write("next")
		c, _ := k.member("restarted")
		_, err = c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, shareconsumer.ErrClaimLogLost, "a restart alone does not help")

		require.NoError(k, c.Close(k.Ctx()))
		_, err = admin.DeleteTopic(k.Ctx(), k.log)
		require.NoError(k, err)
		require.Eventually(k, func() bool {
			topics, err := kadm.NewClient(k.Kgo()).ListTopics(k.Ctx(), k.log)
			return err == nil && !topics.Has(k.log)
		}, 30*time.Second, 20*time.Millisecond)
		require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.Client(), k.log, nil))

		c, s := k.member("recovered")
		recs := k.poll(c, 1)
		require.Equal(k, "next", string(recs[0].Value))
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		require.NoError(k, s.Commit(k.Ctx()))
	})
}
