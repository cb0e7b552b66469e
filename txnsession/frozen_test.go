package txnsession_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// afterFreeze runs a test with a session whose coordinator, node 1, was frozen after its first
// transaction. Node 2 has the second one, which is open.
func afterFreeze(t *testing.T, version int16, test func(*testing.T, *kit, *txnsession.Session)) {
	t.Helper()
	onTV2(t, func(t *testing.T, k *kit) {
		require.NoError(t, k.cluster.MoveCoordinator("id", 1))
		require.NoError(t, k.cluster.MoveLeader(topic, 0, 2))
		s := k.ready("id")
		p, err := producer.New(s, kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, err)
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), kgo.StringRecord("first")).FirstErr())
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, k.cluster.FreezeNode(1))
		k.turnTo(2)
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), kgo.StringRecord("second")).FirstErr())
		test(t, k, s)
	}, txntest.NumBrokers(3), txntest.TransactionVersion(version))
}

// turnTo looks the coordinator up until a broker names node.
func (k *kit) turnTo(node int32) {
	k.Helper()
	tc := door.Of(k.nc)
	for {
		found, err := tc.Coordinators(k.Ctx(), []string{"id"})
		require.NoError(k, err)
		if found["id"] == node {
			return
		}
		tc.Forget(transport.TxnCoordinator("id"), found["id"])
	}
}

// A coordinator that was frozen and replaced responds from stale state when it wakes: it
// takes the second transaction for the first one, and reports it as ended, or rejects its
// epoch. The session must not trust it.
func TestCoordinatorThatWasFrozen(t *testing.T) {
	t.Parallel()
	for name, version := range map[string]int16{"TV2": 2, "TV0": 0} {
		for how, end := range map[string]func(*kit, *txnsession.Session, func()) error{
			"commit": func(k *kit, s *txnsession.Session, wake func()) error { wake(); return s.Commit(k.Ctx()) },
			"commit what was prepared": func(k *kit, s *txnsession.Session, wake func()) error {
				_, err := s.Prepare(k.Ctx())
				require.NoError(k, err)
				wake()
				return s.Commit(k.Ctx())
			},
			"committer": func(k *kit, s *txnsession.Session, wake func()) error {
				p, err := s.Prepare(k.Ctx())
				require.NoError(k, err)
				wake()
				return k.committer().Commit(k.Ctx(), []txnsession.PreparedTxn{p}).FirstErr()
			},
			"abort": func(k *kit, s *txnsession.Session, wake func()) error {
				wake()
				require.NoError(k, s.Abort(k.Ctx()))
				// Were it still open, the next commit would commit it as well.
				require.NoError(k, s.Begin(k.Ctx()))
				require.NoError(k, k.sendOffsets(k.Ctx(), s))
				return s.Commit(k.Ctx())
			},
		} {
			t.Run(name+", "+how, func(t *testing.T) {
				t.Parallel()
				afterFreeze(t, version, func(t *testing.T, k *kit, s *txnsession.Session) {
					require.NoError(t, end(k, s, func() {
						require.NoError(t, k.cluster.WakeNode(1, -1))
						k.turnTo(1)
					}))
					want := []string{"first", "second"}
					if how == "abort" {
						want = want[:1]
					}
					records, err := k.cluster.ReadCommitted(k.Ctx(), topic)
					require.NoError(t, err)
					require.Equal(t, want, testkit.Values(records))
				})
			})
		}
	}
}

// Below Kafka 3.0 only the marker can show whether such a response is true. If the context is
// canceled before that is found, the outcome is unknown.
func TestResponseInDoubtAndNoTimeToCheckIt(t *testing.T) {
	afterFreeze(t, 0, func(t *testing.T, k *kit, s *txnsession.Session) {
		require.NoError(t, k.cluster.WakeNode(1, -1))
		k.turnTo(1)
		k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.UnsupportedVersion.Code)
		slow := k.inject(kmsg.Fetch, faultnet.Delay, forever, 0)
		err := s.Commit(k.until(slow, 1))
		slow.Remove()
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
	})
}
