package txnsession_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// bumpLeaderEpoch advances the leader epoch of partition 0, as a reassignment does. The leader stays node 0.
func (o *outage) bumpLeaderEpoch(topic string, times int) {
	o.Helper()
	for range times {
		require.NoError(o, o.cluster.MoveLeader(topic, 0, 0))
	}
}

func (o *outage) sendOffset(p *producer.Producer, group string, offset int64) error {
	return p.SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: offset}}}, txnsession.Unfenced(group))
}

// neighbor is a group in the same partition of __consumer_offsets as "g".
const neighbor = "gn"

// seedOffsetsTopic makes DescribeProducers and WriteTxnMarkers work for groups.
func (o *outage) seedOffsetsTopic() {
	o.Helper()
	_, err := kadm.NewClient(o.admin).CreateTopic(o.ctx(), 50, 1, nil, "__consumer_offsets")
	require.NoError(o, err)
}

// The neighbor is pending because of another producer. Its partition shows this producer's open transaction,
// which has offsets of "g" and, before TV2, the same epoch.
func TestCheckOfOneGroupLeavesTheOpenOffsetsOfAnother(t *testing.T) {
	eachOutcome(t, func(o *outage, commit bool) {
		o.seedOffsetsTopic()
		nc := o.process()
		p, other := o.producerOf(nc, "g/id"), o.producerOf(nc, "g/other")
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(p, neighbor, 5))
		o.end(p, !commit)
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(other, neighbor, 6))
		o.begin(p, "first", 10)
		door.Of(nc).NoteOutage()
		bubble.Pass(25 * time.Second)
		require.NoError(o, o.sendOffset(p, neighbor, 7))
		o.end(p, commit)
		bubble.Pass(time.Minute)
		o.requireFirst(commit)
		require.Zero(o, o.repairs.Load())
	}, superuser)
}

func TestOffsetsOfOneGroupDoNotDecideTheLostMarkerOfAnother(t *testing.T) {
	eachOutcome(t, func(o *outage, commit bool) {
		o.seedOffsetsTopic()
		p := o.producer()
		o.begin(p, "first", 10)
		restore := o.cluster.TakeGroupOffline("g")
		o.end(p, commit)
		restore()
		require.NoError(o, p.Begin(o.ctx()))
		door.Of(p.TransactionSession().Client()).NoteOutage()
		err := o.sendOffset(p, neighbor, 20)
		if o.user == documented {
			require.ErrorIs(o, err, txnsession.ErrLostMarker)
		}
		o.end(p, err == nil && !commit)
		bubble.Pass(time.Minute)
		o.requireFirst(commit)
	}, superuser, documented)
}

func TestRetriedOffsetsAreNotTakenForALostMarker(t *testing.T) {
	t.Parallel()
	eachOutcome(t, func(o *outage, commit bool) {
		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(p, "g", 5)) // txntest shows no pending offsets of a group that has none committed
		o.commit(p)
		o.begin(p, "first", 10)
		o.end(p, commit)
		cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.CutAfter})
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.work(p, "second", 20))
		require.Equal(o, 1, cut.Hits())
		o.requireOwnOutcomes(p, commit)
		bubble.Pass(time.Minute)
		require.Zero(o, o.repairs.Load())
	})
}

func TestFailoverAfterAReassignmentFailsNoTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		before, after int // leader epochs before and after the earlier transaction
		crash         bool
	}{
		"crash after the next write": {before: 1, crash: true},
		"handover":                   {after: 1},
	} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2, brokers: 2}, func(o *outage) {
				o.bumpLeaderEpoch("out", 1)
				o.longTransaction("out")
				p := o.connected()
				o.bumpLeaderEpoch("out", c.before)
				o.begin(p, "first", 10)
				o.commit(p)
				o.bumpLeaderEpoch("out", c.after)
				require.NoError(o, p.Begin(o.ctx()))
				require.NoError(o, o.cluster.MoveLeader("out", 0, 1))
				if c.crash {
					o.disconnect()
				}
				require.NoError(o, o.work(p, "second", 20))
				o.commit(p)
				require.Zero(o, o.repairs.Load())
			})
		})
	}
}

// Another producer's transaction cannot end in a partition that is below min.insync.replicas. Nor could an empty one.
func TestRestartDoesNotAddAPartitionThatLacksReplicas(t *testing.T) {
	for name, opts := range map[string][]txnsession.Opt{"producer": nil, "loop": {txnsession.ForLoop()}} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2, brokers: 2}, func(o *outage) {
				admin := kadm.NewClient(o.admin)
				_, err := admin.CreateTopic(o.ctx(), 2, 2, map[string]*string{"min.insync.replicas": new("2")}, "out2")
				require.NoError(o, err)
				assign := func() {
					_, err = admin.AlterPartitionAssignments(o.ctx(), kadm.AlterPartitionAssignmentsReq{"out2": {0: {0, 1}, 1: {0}}})
					require.NoError(o, err)
				}
				assign()
				o.longTransaction("out2")
				o.bumpLeaderEpoch("out2", 2)
				assign()
				require.NoError(o, o.cluster.KillNode(1))

				for range 2 {
					p, err := producer.NewTransactional(o.process(), "g/id", kgo.RecordPartitioner(kgo.ManualPartitioner()), producer.SessionOpts(opts...))
					require.NoError(o, err)
					require.NoError(o, p.Initialize(o.ctx()))
					for range 3 {
						require.NoError(o, p.Begin(o.ctx()))
						p.Produce(o.ctx(), &kgo.Record{Topic: "out2", Partition: 1}, nil)
						o.commit(p)
						bubble.Pass(15 * time.Second)
					}
					require.NoError(o, p.Close(o.ctx()))
				}
				require.Zero(o, o.repairs.Load())
			})
		})
	}
}

func TestRestartedIDsShareOneListingOfProducers(t *testing.T) {
	const ids = 40
	for name, listings := range map[string]int{"no old transaction": 0, "an old transaction": 3} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: reader, txnVersion: 2}, func(o *outage) {
				run := func(concurrent int) {
					nc := o.process()
					var running sync.WaitGroup
					for i := range ids {
						p := o.producerOf(nc, fmt.Sprint("g/", i))
						running.Go(func() {
							if p.Begin(o.Context()) != nil || p.ProduceSync(o.Context(), &kgo.Record{Topic: "out"}).FirstErr() != nil || p.Commit(o.Context()) != nil {
								o.Error(p.TransactionSession().Err())
							}
						})
						if i >= concurrent {
							running.Wait()
						}
					}
					nc.Close()
				}
				run(0)
				o.bumpLeaderEpoch("out", 2)
				o.longTransaction("out")
				o.bumpLeaderEpoch("out", min(listings, 2))
				began := time.Now()
				run(2)
				require.Less(o, time.Since(began), time.Second, "no check waits for the open transaction") // the bubble's clock
				sent := o.cluster.Requests(int16(kmsg.DescribeProducers))
				require.LessOrEqual(o, sent, listings)
				require.Equal(o, listings > 0, sent > 0)
			})
		})
	}
}

func TestIgnoredCheckDoesNotBlockWritesForever(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.DescribeTransactions, kmsg.ListOffsets, kmsg.OffsetForLeaderEpoch, kmsg.DescribeProducers, kmsg.OffsetFetch} {
		for name, action := range map[string]txntest.Action{"silent": txntest.Delay, "closed": txntest.CutBefore} {
			t.Run(key.Name()+"/"+name, func(t *testing.T) {
				inOutage(t, outageSetup{user: reader, txnVersion: 0}, func(o *outage) {
					kill(o.connected())
					o.longTransaction("out")
					o.bumpLeaderEpoch("out", 2)
					ignored := o.cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: action, Times: -1})
					defer ignored.Remove()
					began, p := time.Now(), o.producer()
					for range 5 {
						require.NoError(o, p.Begin(o.ctx()))
						require.NoError(o, o.work(p, "value", 10))
						o.commit(p)
					}
					require.Positive(o, ignored.Hits())
					require.Less(o, time.Since(began), 30*time.Second) // the bubble's clock
				})
			})
		}
	}
}

func TestCheckOutlastsADeadBroker(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		p, err := producer.NewTransactional(o.process(), "g/id", kgo.RecordPartitioner(kgo.ManualPartitioner()),
			producer.SessionOpts(txnsession.TransactionTimeout(10*time.Minute)))
		require.NoError(o, err)
		defer p.Close(context.Background())
		require.NoError(o, p.Initialize(o.ctx()))
		o.loseMarkers(p, firstCommits)
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.cluster.KillNode(0))
		time.AfterFunc(3*time.Minute, func() { _ = o.cluster.RestartNode(0) }) // the write would time out otherwise
		require.ErrorIs(o, o.write(p, "out"), txnsession.ErrLostMarker)
		o.abort(p)
		bubble.Pass(time.Minute)
		o.requireFirst(firstCommits)
	})
}

// A client from before TV2 does not bump the epoch when it ends a transaction, even on a TV2 cluster.
func TestTakeoverFromAnOlderClientKeepsItsOutcome(t *testing.T) {
	const unknown = "its outcome is unknown"
	for name, c := range map[string]struct {
		lost    kgo.TransactionEndTry
		next    string // what the older client does afterward, in another topic
		problem string
	}{
		"commit":                   {kgo.TryCommit, "", ""},
		"abort":                    {kgo.TryAbort, "", unknown},
		"abort, restart, commit":   {kgo.TryAbort, "commit", unknown},
		"commit, restart, abort":   {kgo.TryCommit, "abort", unknown},
		"commit, then its timeout": {kgo.TryCommit, "timeout", unknown},
		"commit, then the timeout of one that began immediately": {kgo.TryCommit, "immediate", unknown},
	} {
		for _, user := range []string{superuser, reader, documented} {
			t.Run(name+"/"+user, func(t *testing.T) {
				inOutage(t, outageSetup{user: user, txnVersion: 2}, func(o *outage) {
					var cl *kgo.Client
					start := func() {
						var err error
						cl, err = kgo.NewClient(append(o.cluster.Opts(), kgo.TransactionalID("g/id"), kgo.MaxVersions(kversion.V3_7_0()), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
						require.NoError(o, err)
						o.Cleanup(cl.Close)
					}
					write := func(topic string) {
						require.NoError(o, cl.BeginTransaction())
						require.NoError(o, cl.ProduceSync(o.ctx(), &kgo.Record{Topic: topic, Value: []byte("older")}).FirstErr())
					}
					start()
					if c.next == "immediate" { // only the sequence numbers show that its transactions share an epoch
						write("out")
						require.NoError(o, cl.EndTransaction(o.ctx(), kgo.TryAbort))
					}
					write("out")
					restore := o.takeTopicOffline("out")
					require.NoError(o, cl.EndTransaction(o.ctx(), c.lost))
					if bubble.Pass(10 * time.Millisecond); c.next != "immediate" {
						bubble.Pass(time.Second)
					}
					restore()
					switch c.next {
					case "timeout", "immediate":
						write("in")
						o.cluster.Advance(time.Hour)
					case "commit", "abort":
						start()
						write("in")
						require.NoError(o, cl.EndTransaction(o.ctx(), c.next == "commit"))
					}

					p := o.producer()
					require.NoError(o, p.Begin(o.ctx()))
					if user == documented { // it cannot see whose transaction is open, and must leave it alone
						require.NoError(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1}).FirstErr())
					} else if err := o.write(p, "out"); c.problem != "" {
						require.ErrorContains(o, err, c.problem)
					}
					o.abort(p)
					bubble.Pass(time.Minute)
					if user == documented || c.problem != "" {
						require.True(o, o.pending())
					} else {
						o.requireSettled(-1, "older")
					}
				})
			})
		}
	}
}
