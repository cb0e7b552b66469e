package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// superseded returns a committed transaction whose outcome the coordinator no longer reports.
func (k *kit) superseded() txnsession.PreparedTxn {
	k.Helper()
	s, saved := k.prepared("id", "order")
	require.NoError(k, s.Commit(k.Ctx()))
	k.takeOver("id")
	return saved
}

// requireLost requires that committing saved reports a lost outcome, and otherwise looks like any unknown one.
func (k *kit) requireLost(saved txnsession.PreparedTxn, opts ...txnsession.Opt) {
	k.Helper()
	s := k.resume(saved, opts...)
	for range 2 {
		err := s.Commit(k.Ctx())
		require.ErrorIs(k, err, txnsession.ErrOutcomeLost)
		require.False(k, txnsession.IsFatal(err) || txnsession.IsNotCommitted(err), "%v", err)
		require.True(k, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotContains(k, err.Error(), "allowed calls")
	}
}

func TestOutcomeIsLostWithoutAWitness(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		saved := k.superseded()
		require.NoError(t, k.resume(saved).Commit(k.Ctx()))
		saved.Witness = txnsession.Witness{}
		k.requireLost(saved)
	})
}

func TestOutcomeIsLostOnceRetentionHasDeletedTheWitness(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		saved := k.superseded()
		var start kadm.Offsets
		start.AddOffset(k.Topic, saved.Witness.Partition, saved.Witness.Offset+1, -1)
		deleted, err := kadm.NewClient(k.raw).DeleteRecords(k.Ctx(), start)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		k.requireLost(saved)
	})
}

// Compaction leaves other producers' records where the witness and its marker were.
func TestOutcomeIsLostOnlyIfTheLogHasPassedAMissingWitness(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		saved := k.superseded()
		saved.Witness.Partition = 1
		err := k.resume(saved).Commit(k.Ctx())
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(t, err, txnsession.ErrOutcomeLost, "the high watermark of a new leader may lag")

		k.produceOutside(k.Topic, 1, "newer")
		k.requireLost(saved)
	})
}

func TestRecreatedTopicLosesOnlyEarlierOutcomes(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		write := func() txnsession.PreparedTxn {
			s := k.takeOver("id")
			require.NoError(t, s.Begin(k.Ctx()))
			k.produceTo(k.Ctx(), s, "order")
			saved, err := s.Prepare(k.Ctx())
			require.NoError(t, err)
			require.NoError(t, s.Commit(k.Ctx()))
			k.takeOver("id")
			return saved
		}
		earlier := write()
		require.NoError(t, k.resume(earlier).Commit(k.Ctx())) // the committer caches the topic's ID

		admin := kadm.NewClient(k.raw)
		_, err := admin.DeleteTopic(k.Ctx(), k.Topic)
		require.NoError(t, err)
		_, err = admin.CreateTopic(k.Ctx(), 1, 1, nil, k.Topic)
		require.NoError(t, err)
		require.NoError(t, k.resume(write()).Commit(k.Ctx()))
		k.requireLost(earlier)
	})
}

func TestUnreadableWitnessLosesNoOutcome(t *testing.T) {
	for _, obstacle := range []*kerr.Error{kerr.TopicAuthorizationFailed, kerr.NotLeaderForPartition, kerr.OffsetOutOfRange} {
		t.Run(obstacle.Message, func(t *testing.T) {
			embedded(t, func(t *testing.T, k *kit) {
				s := k.resume(k.superseded())
				fault := k.inject(kmsg.Fetch, faultnet.Answer, forever, obstacle.Code)
				err := s.Commit(k.Within(5 * time.Second))
				require.Error(t, err)
				require.NotErrorIs(t, err, txnsession.ErrOutcomeLost)
				require.Positive(t, fault.Hits())
				fault.Remove()
				require.NoError(t, s.Commit(k.Ctx()))
			})
		})
	}
}

func TestBareOutcomeIsLostOnlyOnceTheCoordinatorIsPastIt(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.prepared("id", "order")
		saved := bare(s)
		require.NoError(t, s.Commit(k.Ctx()))

		denied := k.inject(kmsg.DescribeProducers, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		err := k.resume(saved).Commit(k.Ctx())
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(t, err, txnsession.ErrOutcomeLost)
		denied.Remove()
		require.NoError(t, k.resume(saved).Commit(k.Ctx()))

		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, k.writer(s).write(0, "next"))
		k.requireLost(saved)
		require.NoError(t, s.Abort(k.Ctx()))
		k.requireLost(saved)
		require.Equal(t, []string{"order"}, k.committed())
	})
}

func TestOutcomeIsNotLostWhileTheCoordinatorAbortsTheTransaction(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		_, saved := k.prepared("id", "order")
		saved.Witness = txnsession.Witness{}
		fencing := k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].ProducerEpoch++
		})
		err := k.resume(saved).Commit(k.Ctx())
		require.Error(t, err)
		require.NotErrorIs(t, err, txnsession.ErrOutcomeLost)
		fencing.Remove()

		bubble.Pass(2 * time.Minute)
		require.True(t, txnsession.IsNotCommitted(k.resume(saved).Commit(k.Ctx())))
	})
}

// Such a client's commit does not bump the epoch, so the coordinator is only one epoch ahead after the restart.
func TestBareOutcomeIsLostOnceAnOlderClientHasRestartedAndCommitted(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		run := func() txnsession.PreparedTxn {
			cl := k.kgo(kgo.TransactionalID("id"), kgo.MaxVersions(kversion.V3_7_0()))
			require.NoError(t, cl.BeginTransaction())
			r, err := cl.ProduceSync(k.Ctx(), k.newRecord("order")).First()
			require.NoError(t, err)
			require.NoError(t, cl.EndTransaction(k.Ctx(), kgo.TryCommit))
			return txnsession.PreparedTxn{TransactionalID: "id", ProducerID: r.ProducerID, ProducerEpoch: r.ProducerEpoch}
		}
		saved := run()
		require.Equal(t, saved.ProducerEpoch+1, run().ProducerEpoch)
		k.requireLost(saved, txnsession.AllowResumeOldRules())
	})
}

func TestResumedCommitSaysThatTheTransactionWasAborted(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		writer, byWriter := k.prepared("id", "order")
		require.NoError(t, writer.Abort(k.Ctx()))
		_, byRestart := k.prepared("restarted", "order")
		k.takeOver("restarted")
		for _, saved := range []txnsession.PreparedTxn{byWriter, byRestart} {
			err := k.resume(saved).Commit(k.Ctx())
			require.True(t, txnsession.IsNotCommitted(err), "%v", err)
			require.ErrorContains(t, err, "the transaction was aborted")
		}
	})
}
