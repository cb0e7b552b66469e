package calltest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// Member b aborts its own transaction while it reads the claim log for a record that member a has committed.
func TestAbortKeepsCommittedRecordInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &shareGroup{mechanism: claimLog}
		g.scene = newScene(t, newDice(1, newCoverage()), txntest.NumBrokers(1), txntest.SeedTopics(1, ordersTopic, billsTopic))
		admin := g.newProcess("admin")
		require.NoError(t, shareconsumer.CreateClaimLog(admin.ctx(), admin.client, claimsTopic, nil))
		require.NoError(t, shareconsumer.SetGroupConfig(admin.ctx(), admin.client, groupName, map[string]string{"share.auto.offset.reset": "earliest"}))
		cl, _ := kgo.NewClient(g.cluster.Opts()...)
		defer cl.Close()
		take := func(m *member, order string) {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: ordersTopic, Value: []byte(order)}).FirstErr())
			ds := m.poll(10 * time.Second)
			require.Len(t, ds, 1)
			require.NoError(t, m.session.Begin(m.ctx()))
			require.NoError(t, m.consumer.AcknowledgeTransactionally(m.ctx(), m.session, shareconsumer.Accept(ds[0].Record)...))
		}
		a, b := g.newMember(), g.newMember()
		take(b, "0")
		testkit.Pause(6 * time.Second)
		take(a, "1")
		for _, key := range []kmsg.Key{kmsg.ShareAcknowledge, kmsg.ShareFetch} {
			a.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore})
		}
		b.net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: 4 * time.Second})
		require.NoError(t, a.session.Commit(a.ctx()))
		a.kill()
		require.Empty(t, b.poll(2*time.Second)) // order 1 is redelivered, and in doubt
		require.NoError(t, b.session.Abort(b.ctx()))
		for range 3 {
			for _, d := range b.poll(5 * time.Second) {
				require.NotEqual(t, 1, d.order, "Poll returned a committed record")
			}
		}
	})
}
