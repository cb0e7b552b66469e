package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Each of these tests has a lost marker that one of the inferences in internal/txn/markerrepair/doc.go could miss.

// misinformedProducer returns a producer whose responses to one kind of request are edited.
func (o *outage) misinformedProducer(key kmsg.Key, edit func(kmsg.Response)) (*producer.Producer, *faultnet.Injection) {
	o.Helper()
	net := faultnet.New(faultnet.WithDialer(testkit.DialerOf(o.T, o.cluster.Opts())))
	o.Cleanup(net.Close)
	edited := net.Inject(faultnet.Fault{
		Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) { edit(resp) },
	})
	nc, err := netclient.New(kgo.SeedBrokers(o.cluster.ListenAddrs()...), kgo.Dialer(net.Dial), kgo.SASL(plain.Auth{User: o.user, Pass: "p"}.AsMechanism()))
	require.NoError(o, err)
	o.Cleanup(nc.Close)
	return o.producerOf(nc, "g/id"), edited
}

// A coordinator whose metadata lags drops the marker of records that have the leader's current epoch.
func TestLostMarkerOfARecentTransactionIsFound(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p, edited := o.misinformedProducer(kmsg.OffsetForLeaderEpoch, func(resp kmsg.Response) {
			resp.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0].EndOffset = 0
		})
		o.loseMarkers(p, firstCommits)
		bubble.Pass(time.Minute)
		require.Positive(o, edited.Hits())
		o.requireFirst(firstCommits)
	})
}

// Retention moves the last stable offset past the first record of a transaction that stays open.
func TestLostMarkerIsFoundAfterItsFirstRecordIsDeleted(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p, edited := o.misinformedProducer(kmsg.ListOffsets, func(resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 1
		})
		o.loseMarkers(p, firstCommits)
		bubble.Pass(time.Minute)
		require.Positive(o, edited.Hits())
		o.requireFirst(firstCommits)
	}, reader)
}

// writeRaw writes a record as another producer library would, and returns its offset.
func (o *outage) writeRaw(s *txnsession.Session, sequence int32, value string) (txn *txnsession.Txn, offset int64) {
	o.Helper()
	txn, err := s.Enlist(new(part), txnsession.PhaseSend)
	require.NoError(o, err)
	req := produceRequest{kmsg.NewPtrProduceRequest(), txn.TransactionVersion()}
	req.TransactionID, req.Acks = new("g/id"), -1
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: "out", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: encodeBatch(txn, sequence, []string{value})}}}}
	resp, err := req.send(o.ctx(), o.admin)
	require.NoError(o, err)
	require.Zero(o, resp.Topics[0].Partitions[0].ErrorCode)
	return txn, resp.Topics[0].Partitions[0].BaseOffset
}

func TestLateWriteIsNotTakenForTheFirstOfAParticipant(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
		p := o.producer()
		s := p.TransactionSession()
		require.NoError(o, s.Begin(o.ctx()))
		txn, _ := o.writeRaw(s, 0, "first")
		_, err := txn.Own(o.ctx(), "out", [16]byte{}, 0)
		require.NoError(o, err)
		txn.Advance("out", [16]byte{}, 0, 1) // without Wrote
		o.timeOutUnnoticed()
		_, offset := o.writeRaw(s, 1, "late")
		txn.Advance("out", [16]byte{}, 0, 1)
		txn.Wrote("out", 0, offset)
		require.Error(o, s.Commit(o.ctx()))
		o.abort(p)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

func TestLostCommitOfWritesThatTheSessionDoesNotSeeIsRepaired(t *testing.T) {
	eachOutage(t, func(o *outage) {
		s := o.producer().TransactionSession()
		require.NoError(o, s.Begin(o.ctx()))
		require.NoError(o, s.AddPartitions(o.ctx(), map[string][]int32{"out": {0}}))
		o.writeRaw(s, 0, "first")
		restore := o.takeTopicOffline("out")
		require.NoError(o, s.Commit(o.ctx()))
		restore()
		o.disconnect()
		bubble.Pass(time.Minute)
		o.requireSettled(-1, "first")
	})
}

func TestSuccessorChecksEachPartitionThatItAdds(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
		old := o.producer()
		o.loseMarkers(old, firstCommits)
		kill(old)
		s := o.producer().TransactionSession()
		require.NoError(o, s.Begin(o.ctx()))
		require.NoError(o, s.AddPartitions(o.ctx(), map[string][]int32{"out": {1}}))
		require.ErrorIs(o, s.AddPartitions(o.ctx(), map[string][]int32{"out": {0}}), txnsession.ErrLostMarker)
	})
}

// The outage passes unnoticed. The next write arrives, and only its lost response causes a check.
func TestLostAbortIsFoundBehindTheNextTransactionsWrite(t *testing.T) {
	for _, user := range []string{superuser, reader, documented} {
		inOutage(t, outageSetup{user: user, txnVersion: 2}, func(o *outage) {
			p := o.producer()
			o.begin(p, "first", 10)
			restore := o.takeTopicOffline("out")
			o.abort(p)
			restore()
			cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.CutAfter})
			o.begin(p, "second", 20)
			require.Equal(o, 1, cut.Hits())
			o.requireOwnOutcomes(p, firstAborts)
		})
	}
}

func TestSuccessorFindsPendingOffsetsThatItDoesNotSend(t *testing.T) {
	eachOutage(t, func(o *outage) {
		o.seedOffsetsTopic()
		old := o.producer()
		o.begin(old, "first", 10)
		kill(old)
		restore := o.cluster.TakeGroupOffline("g")
		p := o.producer()
		restore()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(p, neighbor, 20))
		o.commit(p)
		o.requireFirst(firstAborts)
	}, superuser)
}

// handOverAndBack commits "first", lets another process lose the abort of "aborted", and takes the ID back.
func (o *outage) handOverAndBack() *producer.Producer {
	o.Helper()
	first := o.producer()
	o.begin(first, "first", 10)
	o.commit(first)
	other := o.producer()
	require.NoError(o, other.Begin(o.ctx()))
	require.NoError(o, o.produce(other, 0, "aborted"))
	restore := o.takeTopicOffline("out")
	o.abort(other)
	kill(other)
	restore()
	return o.producerOf(first.TransactionSession().Client(), "g/id")
}

func TestOwnMarkerDoesNotStandForThatOfALaterOwner(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
		p := o.handOverAndBack()
		o.begin(p, "second", 20)
		o.commit(p)
		o.requireSettled(20, "first", "second")
	})
}

func TestOwnCommitIsNotRepeatedOverTheAbortOfALaterOwner(t *testing.T) {
	eachOutage(t, func(o *outage) {
		o.longTransaction("out") // so that the last stable offset says nothing
		o.handOverAndBack()
		bubble.Pass(time.Minute)
		o.cluster.Advance(time.Hour)
		require.Equal(o, []string{"first"}, o.visible())
	}, documented)
}

// No request fails but the one that the fenced leader rejects, which a failover causes too.
func TestPartitionWithoutALeaderCountsAsAnOutage(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		o.longTransaction("out") // so that the loss is only possible
		p := o.producer()
		restore := o.loseMarkersAndStayOffline(p, firstAborts)
		restoreOther, err := o.cluster.TakeOffline("out", 1)
		require.NoError(o, err)
		time.AfterFunc(time.Second, func() { restore(); restoreOther() })
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.produce(p, 1, "elsewhere"))
		require.ErrorIs(o, o.produce(p, 0, "second"), txnsession.ErrLostMarker)
	})
}

func TestMarkerThatWaitsForAReplicaIsWatched(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		p, _ := o.misinformedProducer(kmsg.Metadata, func(resp kmsg.Response) {
			for _, rt := range resp.(*kmsg.MetadataResponse).Topics {
				for i := range rt.Partitions { // they come in any order
					rt.Partitions[i].Replicas = []int32{0, 1} // the second is not in sync
				}
			}
		})
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.produce(p, 0, "first"))
		resume := o.cluster.StallMarkers()
		o.commit(p)
		bubble.Pass(time.Minute)
		restore := o.takeTopicOffline("out")
		resume()
		restore()
		bubble.Pass(time.Minute)
		o.requireSettled(-1, "first")
	})
}

// The controller has not noticed the dead leader for longer than the session polls.
func TestMarkerThatIsLostLateIsRepairedAfterADisruption(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producerOf(o.process(kgo.ConnIdleTimeout(10*time.Minute)), "g/id")
		o.begin(p, "first", 10)
		resume := o.cluster.StallMarkers()
		o.end(p, commit)
		bubble.Pass(2 * time.Minute)
		restore := o.takeOffline()
		resume()
		restore()
		o.disconnect()
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, commit)
	})
}

func TestIdleSessionNoticesABriefOutageOfItsGroupsCoordinator(t *testing.T) {
	t.Parallel()
	for node := range int32(5) {
		t.Run(fmt.Sprint("node ", node), func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2, brokers: 5}, func(o *outage) {
				o.seedOffsetsTopic()
				for partition := range int32(50) {
					require.NoError(o, o.cluster.MoveLeader("__consumer_offsets", partition, node))
				}
				require.NoError(o, o.cluster.MoveCoordinator("g/id", (node+1)%5))
				p := o.producer()
				require.NoError(o, p.Begin(o.ctx()))
				require.NoError(o, o.sendOffset(p, "g", 10))
				restore := o.cluster.TakeGroupOffline("g")
				o.commit(p)
				require.NoError(o, o.cluster.RestartNode(node))
				restore()
				bubble.Pass(time.Minute)
				o.requireSettled(10)
			})
		})
	}
}

// Before TV2, the marker of the next transaction looks like that of a timeout.
func TestOutcomeBeforeTV2IgnoresAMarkerThatFollowsAnOutage(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 0}, func(o *outage) {
		old := o.producerOf(o.process(netclient.RepairLostMarkers(false)), "g/id")
		o.begin(old, "first", 10)
		prepared, err := old.TransactionSession().Prepare(o.ctx())
		require.NoError(o, err)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		restore()
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, old.TransactionSession().AddPartitions(o.ctx(), map[string][]int32{"out": {0}}))
		o.abort(old)
		o.producer() // the coordinator forgets the transaction

		resumed, err := txnsession.ResumePrepared(o.process(), prepared)
		require.NoError(o, err)
		defer resumed.Close(context.Background())
		out, err := resumed.Outcome(o.ctx())
		require.NoError(o, err)
		require.Equal(o, txnsession.Unknown, out.Verdict, out.Evidence.Text)
	})
}

// The replaced marker must be checked like the first.
func TestRepeatedMarkerThatIsLostTooIsRepeatedAgain(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		o.loseMarkers(p, firstCommits)
		door.Of(p.TransactionSession().Client()).NoteOutage()
		resume := o.cluster.StallMarkers()
		require.NoError(o, p.Begin(o.ctx()))
		o.abort(p)
		restore := o.takeOffline()
		resume()
		restore()
		require.True(o, o.pending())
		bubble.Pass(time.Minute)
		o.requireFirst(firstCommits)
	}, documented)
}

func TestSuccessorDoesNotUseASurveyFromBeforeTheOutage(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
		o.takeTopicOfflineAndBack("out") // so that the first successor has to survey the partition
		nc, old := o.process(), o.producer()
		o.producerOf(o.process(), "g/other")
		other := o.producerOf(nc, "g/other")
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, o.produce(other, 0, "aborted"))
		o.abort(other)

		o.begin(old, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		restore()
		kill(old)
		p := o.producerOf(nc, "g/id")
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstCommits)
	})
}

// Without READ, and behind another ID's open transaction, the loss of the commit is only possible. The aborts
// that follow it elsewhere must not make the session give it up.
func TestTakeoverOnTheSameClientKeepsAPossiblyLostCommit(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]func(*outage, *producer.Producer){
		"open transaction": func(*outage, *producer.Producer) {},
		"abort, and a transaction that has sent nothing": func(o *outage, p *producer.Producer) {
			o.abort(p)
			require.NoError(o, p.Begin(o.ctx()))
			if o.tv2 {
				require.NoError(o, p.TransactionSession().AddPartitions(o.ctx(), map[string][]int32{"out": {1}}))
			}
		},
		"timeout": func(o *outage, _ *producer.Producer) { o.cluster.Advance(time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				nc := o.process()
				other, old := o.producerOf(nc, "g/other"), o.producerOf(nc, "g/id")
				for _, p := range []*producer.Producer{other, old} {
					require.NoError(o, p.Begin(o.ctx()))
					require.NoError(o, o.produce(p, 0, p.TransactionSession().TransactionalID()))
				}
				restore := o.takeTopicOffline("out")
				o.commit(other)
				o.commit(old)
				o.disconnect()
				require.NoError(o, old.Begin(o.ctx()))
				require.NoError(o, o.produce(old, 1, "aborted"))
				next(o, old)

				p := o.producerOf(nc, "g/id")
				require.NoError(o, p.Begin(o.ctx()))
				time.AfterFunc(time.Second, restore)
				require.ErrorIs(o, o.produce(p, 0, "second"), txnsession.ErrLostMarker)
				o.abort(p)
				bubble.Pass(time.Minute)
				o.requireSettled(-1, "g/other", "g/id")
			}, documented)
		})
	}
}

func TestPredecessorOfAnEarlierProducerIDDoesNotPreventARepair(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		require.NoError(o, o.cluster.SetEpoch("g/id", 32760))
		old := o.producer()
		o.begin(old, "zero", 5)
		o.commit(old)
		p := o.producer()
		for p.TransactionSession().ProducerID() == old.TransactionSession().ProducerID() {
			o.begin(p, "aborted", 6)
			o.abort(p)
		}
		o.loseMarkers(p, firstAborts)
		bubble.Pass(time.Minute)
		o.requireSettled(5, "zero")
	})
}

// The check finds a leader at the same epoch, but the coordinator has yet to write the marker, and then drops it.
func TestWriteWaitsForAMarkerThatIsNotWrittenYet(t *testing.T) {
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		o.begin(p, "first", 10)
		resume := o.cluster.StallMarkers()
		o.end(p, commit)
		door.Of(p.TransactionSession().Client()).NoteDisruption()
		time.AfterFunc(3*time.Second, func() {
			restore := o.takeOffline()
			resume()
			restore()
		})
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, commit)
	})
}

// Without READ, only the coordinator's list shows that the open transaction is the predecessor's.
func TestSuccessorDoesNotAbortACommitThatWasInProgressAtTheTakeover(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(o *outage) {
		old := o.producer()
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, o.produce(old, 0, "first"))
		resume := o.cluster.StallMarkers()
		o.commit(old)
		kill(old)
		restore := o.takeTopicOffline("out")
		time.AfterFunc(time.Second, resume)
		time.AfterFunc(20*time.Second, restore)

		p := o.producer()
		o.begin(p, "second", 20)
		o.abort(p)
		o.requireSettled(-1, "first")
	})
}
