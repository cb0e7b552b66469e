package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// eachOutcome is eachOutage for a lost commit and a lost abort.
func eachOutcome(t *testing.T, test func(o *outage, commit bool), users ...string) {
	t.Helper()
	for _, commit := range []bool{true, false} {
		t.Run(fmt.Sprint("commit=", commit), func(t *testing.T) { eachOutage(t, func(o *outage) { test(o, commit) }, users...) })
	}
}

// requireOwnOutcomes ends the open transaction, which has "second" and offset 20, the other way than the first.
func (o *outage) requireOwnOutcomes(p *producer.Producer, firstCommitted bool) {
	o.Helper()
	o.end(p, !firstCommitted)
	if firstCommitted {
		o.requireSettled(10, "first")
	} else {
		o.requireSettled(20, "second")
	}
}

func TestIdleSessionRepairsLostMarkers(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		restore := o.loseMarkersAndStayOffline(p, commit)
		bubble.Pass(2 * time.Minute)
		restore()
		require.True(o, o.pending())
		bubble.Pass(time.Minute)
		o.requireFirst(commit)
		require.EqualValues(o, 2, o.repairs.Load())
		if o.user == superuser {
			require.Equal(o, 1, o.cluster.Requests(int16(kmsg.WriteTxnMarkers)))
		}

		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, commit)
		bubble.Pass(time.Minute)
		sent := o.cluster.Requests(int16(kmsg.DescribeTransactions))
		bubble.Pass(2 * time.Hour)
		require.Equal(o, sent, o.cluster.Requests(int16(kmsg.DescribeTransactions)), "the checks end")
	})
}

func TestBeginRepairsLostMarkersAfterADisruption(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		o.loseMarkers(p, commit)
		o.disconnect()
		o.producerOf(p.TransactionSession().Client(), "g/other") // notices it
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.work(p, "second", 20))
		o.requireOwnOutcomes(p, commit)
		require.EqualValues(o, 2, o.repairs.Load())
	})
}

// The session suspects nothing until its next write fails.
func TestRetriedWriteWaitsForTheRepair(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		restore := o.loseMarkersAndStayOffline(p, commit)
		time.AfterFunc(3*time.Second, restore)
		o.begin(p, "second", 20)
		if commit && !o.tv2 && o.user != superuser {
			// The partition was added before the failure, so only this commit can supply the marker.
			o.commit(p)
			o.requireSettled(20, "first", "second")
			return
		}
		o.requireOwnOutcomes(p, commit)
		require.Positive(o, o.repairs.Load())
	})
}

func TestRetriedOffsetsWaitForTheRepair(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		p := o.producer()
		o.begin(p, "first", 10)
		restore := o.cluster.TakeGroupOffline("g")
		time.AfterFunc(3*time.Second, restore)
		o.commit(p)
		require.NoError(o, p.Begin(o.ctx()))
		err := p.SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Offset: 20}}}, txnsession.Unfenced("g"))
		require.ErrorIs(o, err, txnsession.ErrLostMarker)
		require.True(o, txnsession.IsAbortable(err))
		o.abort(p)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstCommits)
	})
}

func TestLostMarkerOfATimeoutIsRepaired(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		o.begin(p, "first", 10)
		restore := o.takeOffline()
		o.cluster.Advance(time.Hour)
		require.True(o, txnsession.IsNotCommitted(p.Commit(o.ctx())))
		o.abort(p)
		time.AfterFunc(3*time.Second, restore)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

func TestTransactionsElsewhereDoNotHideALostMarker(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		restore := o.loseMarkersAndStayOffline(p, commit)
		bubble.Pass(time.Minute)
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1, Value: []byte("elsewhere")}).FirstErr())
		o.end(p, !commit)
		restore()
		bubble.Pass(time.Minute)
		if commit {
			o.requireSettled(10, "first")
		} else {
			o.requireSettled(-1, "elsewhere")
		}
	})
}

func TestFailoverNeedsNoRepair(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		o.begin(p, "first", 10)
		o.commit(p)
		require.NoError(o, o.cluster.MoveLeader("out", 0, 0))
		o.disconnect()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.work(p, "second", 20))
		o.requireOwnOutcomes(p, firstCommits)
		bubble.Pass(time.Minute)
		require.Zero(o, o.repairs.Load())
	})
}

// If Begin or Initialize went ahead, it would abort the empty commit and with it the records.
func TestInterruptedRepairIsFinishedFirst(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		o.loseMarkers(p, firstCommits)
		cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		bubble.Pass(25 * time.Second)
		require.Positive(o, cut.Hits())
		for _, call := range []func(context.Context) error{p.Begin, p.Initialize} {
			ctx, cancel := context.WithTimeout(o.ctx(), 12*time.Second)
			require.True(o, txnsession.NeverSent(call(ctx)))
			cancel()
		}
		cut.Remove()
		require.NoError(o, p.Initialize(o.ctx()))
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstCommits)
	}, documented)
}

func TestSuccessorRepairsWithThePredecessorsOutcome(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		old := o.producer()
		o.begin(old, "first", 10)
		restore := o.takeTopicOffline("out")
		o.end(old, commit)
		kill(old)
		restore()
		p := o.producer()
		if !commit && !o.tv2 { // the epoch does not show that the abort was this transaction's
			require.NoError(o, p.Begin(o.ctx()))
			require.ErrorContains(o, o.work(p, "second", 20), "outcome is unknown")
			return
		}
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, commit)
		require.EqualValues(o, 1, o.repairs.Load())
	}, superuser, reader)
}

func TestSuccessorRepairsTheAbortOfItsTakeover(t *testing.T) {
	eachOutage(t, func(o *outage) {
		old := o.producer()
		o.begin(old, "first", 10)
		kill(old)
		restore := o.takeTopicOffline("out")
		p := o.producer()
		restore()
		bubble.Pass(time.Minute)
		o.requireFirst(firstAborts)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

// The predecessor's last transaction was aborted, but the one with the lost marker was committed.
func TestSuccessorDoesNotGuess(t *testing.T) {
	eachOutage(t, func(o *outage) {
		old := o.producer()
		o.begin(old, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, old.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1}).FirstErr())
		o.abort(old)
		kill(old)
		restore()

		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		err := o.work(p, "second", 20)
		if o.user == documented { // it cannot tell whose transaction is open
			require.NoError(o, err)
			o.commit(p)
			o.requireSettled(20, "first", "second")
		} else {
			require.ErrorIs(o, err, txnsession.ErrLostMarker)
			require.ErrorContains(o, err, `partition 0 of topic "out", and its outcome is unknown`)
			o.abort(p)
			bubble.Pass(time.Minute)
			require.True(o, o.pending())
		}
		require.Zero(o, o.repairs.Load())
	})
}

func TestWriterRepairsWhatACommitterHasLost(t *testing.T) {
	eachOutage(t, func(o *outage) {
		nc := o.process()
		old := o.producerOf(nc, "g/id")
		o.begin(old, "first", 10)
		prepared, err := old.TransactionSession().Prepare(o.ctx())
		require.NoError(o, err)
		require.NoError(o, old.Close(o.ctx()))
		bubble.Pass(30 * time.Second)

		committer, err := txnsession.NewCommitter(o.process())
		require.NoError(o, err)
		restore := o.cluster.TakeGroupOffline("g")
		require.Equal(o, txnsession.WasCommitted, committer.Commit(o.ctx(), []txnsession.PreparedTxn{prepared})[0].Status)
		bubble.Pass(time.Second)
		restore()
		o.disconnect()

		p := o.producerOf(nc, "g/id")
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstCommits)
	}, documented)
}

func TestOutcomeIgnoresALaterEpochsMarker(t *testing.T) {
	eachOutage(t, func(o *outage) {
		old := o.producer()
		o.begin(old, "first", 10)
		prepared, err := old.TransactionSession().Prepare(o.ctx())
		require.NoError(o, err)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		kill(old)
		restore()

		other, err := kgo.NewClient(append(o.cluster.Opts(), kgo.TransactionalID("g/id"), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
		require.NoError(o, err)
		defer other.Close()
		require.NoError(o, other.BeginTransaction())
		require.NoError(o, other.ProduceSync(o.ctx(), &kgo.Record{Topic: "out"}).FirstErr())
		require.NoError(o, other.EndTransaction(o.ctx(), kgo.TryAbort))
		require.Empty(o, o.visible(), "a client without the repair loses the record")

		resumed, err := txnsession.ResumePrepared(o.process(), prepared)
		require.NoError(o, err)
		defer resumed.Close(o.ctx())
		out, err := resumed.Outcome(o.ctx())
		require.NoError(o, err)
		require.Equal(o, txnsession.Unknown, out.Verdict, out.Evidence.Text)
		require.Contains(o, out.Evidence.Text, "later epoch")
	}, reader)
}

// InitializeKeepPrepared and the new owner's commit each bump the epoch. So do a transaction whose marker
// is lost and the next one, but only if the partition has been without a leader.
func TestOutcomeAcceptsALaterEpochsMarkerIfNoneCanBeLost(t *testing.T) {
	for leaderChanges, want := range []txnsession.Verdict{txnsession.Committed, txnsession.Committed, txnsession.Unknown} {
		t.Run(fmt.Sprint("leaderChanges=", leaderChanges), func(t *testing.T) {
			inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
				o.takeTopicOfflineAndBack("out") // before the transaction
				old := o.producer()
				o.begin(old, "first", 10)
				prepared, err := old.TransactionSession().Prepare(o.ctx())
				require.NoError(o, err)
				kill(old)
				for range leaderChanges {
					require.NoError(o, o.cluster.MoveLeader("out", 0, 0))
				}
				req := kmsg.NewPtrWriteTxnMarkersRequest() // txntest's own markers have the records' epoch
				req.Markers = []kmsg.WriteTxnMarkersRequestMarker{{
					ProducerID: prepared.ProducerID, ProducerEpoch: prepared.ProducerEpoch + 2, Committed: true,
					Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "out", Partitions: []int32{0}}},
				}}
				resp, err := req.RequestWith(o.ctx(), o.admin.Broker(0))
				require.NoError(o, err)
				require.Zero(o, resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
				o.producer() // the coordinator forgets the transaction

				resumed, err := txnsession.ResumePrepared(o.process(), prepared)
				require.NoError(o, err)
				defer resumed.Close(o.ctx())
				out, err := resumed.Outcome(o.ctx())
				require.NoError(o, err)
				require.Equal(o, want, out.Verdict, out.Evidence.Text)
			})
		})
	}
}
