package txnsession_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// fanOut copies each input record to all topics, and counts the handler's calls.
func (o *outage) fanOut(nc *netclient.Client, in txnloop.Source, topics ...string) (calls *atomic.Int64, stop func()) {
	o.Helper()
	calls = new(atomic.Int64)
	l, err := txnloop.New(nc, in, func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		calls.Add(1)
		for _, r := range recs {
			for _, topic := range topics {
				tx.Produce(ctx, &kgo.Record{Topic: topic, Value: r.Value}, nil)
			}
		}
		return nil
	}, txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	require.NoError(o, err)
	ctx, cancel := context.WithCancel(o.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = l.Run(ctx) }) // the tests check its progress
	stop = func() { cancel(); running.Wait() }
	o.Cleanup(stop)
	return calls, stop
}

func TestRestartedLoopSuspectsLostMarkersAtMostOnce(t *testing.T) {
	for name, attempts := range map[string]int64{"outage before the long transaction": 1, "outage during it": 2} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				topics, in := o.topics(6), txnloop.ConsumerGroup("g", []string{"in"})
				outage := func() {
					for _, topic := range topics {
						o.takeTopicOfflineAndBack(topic)
					}
				}
				outage()
				o.input("first")
				_, stop := o.fanOut(o.process(), in, topics...)
				bubble.Pass(10 * time.Second)
				stop()
				o.longTransaction(topics...)
				if attempts > 1 {
					outage()
				}

				o.input("second")
				calls, _ := o.fanOut(o.process(), in, topics...)
				bubble.Pass(time.Minute)
				offset, _ := o.offset()
				require.EqualValues(o, 2, offset)
				require.Equal(o, attempts, calls.Load())
			}, documented)
		})
	}
}

// runMember runs a new process's member of a share group for one record, until it has looked for orphans.
func (o *outage) runMember(in txnloop.Source, value string) {
	o.Helper()
	nc := o.process()
	_, stop := o.fanOut(nc, in, "out")
	o.input(value)
	bubble.Pass(time.Minute)
	stop()
	nc.Close()
}

func TestDeadMembersAreRepairedOnce(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		in := o.shareGroup()
		o.longTransaction("out")
		o.takeTopicOfflineAndBack("out") // so that the leader epoch rules nothing out
		o.runMember(in, "first")
		o.runMember(in, "second")
		perMember := o.repairs.Swap(0)
		require.Positive(o, perMember)
		o.runMember(in, "third")
		require.Equal(o, perMember, o.repairs.Swap(0), "only the second member's IDs")

		o.takeTopicOfflineAndBack("out") // may have dropped the markers of those repairs
		o.runMember(in, "fourth")
		require.Equal(o, 3*perMember, o.repairs.Load())
	})
}

// Before TV2 a commit does not bump the epoch, so one at the next epoch is a new owner's.
func TestRepairDoesNotFenceTheNextOwner(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 0}, func(o *outage) {
		old, err := producer.NewTransactional(o.process(), "g/id", kgo.RecordPartitioner(kgo.ManualPartitioner()),
			producer.SessionOpts(txnsession.ForLoop()))
		require.NoError(o, err)
		require.NoError(o, old.Initialize(o.ctx()))
		o.begin(old, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		require.NoError(o, old.Close(o.ctx()))
		restore()

		elsewhere, next := o.topics(1), o.producer()
		for range 2 {
			require.NoError(o, next.Begin(o.ctx()))
			require.NoError(o, o.write(next, elsewhere...))
			o.commit(next)
			bubble.Pass(time.Minute)
		}
	})
}

func TestMarkerCheckDoesNotWaitForAnotherPartitionsLeader(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 2, brokers: 2}, func(o *outage) {
		for node := range int32(2) {
			require.NoError(o, o.cluster.MoveLeader("out", node, node))
		}
		old := o.producer()
		o.begin(old, "first", 10)
		o.commit(old)
		kill(old)
		o.cluster.Inject(txntest.Fault{Key: int16(kmsg.DescribeProducers), Node: 1, Action: txntest.Delay, Times: -1})

		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		began := time.Now()
		require.NoError(o, o.write(p, "out"))
		require.Less(o, time.Since(began), time.Second) // the bubble's clock
	})
}

// failuresOfFanOut commits a record to each topic with each ID, in a new process. After a failure, the next
// ID takes its turn, as in a loop.
func (o *outage) failuresOfFanOut(ids, topics []string) (failures int) {
	o.Helper()
	nc := o.process()
	var turns []func() bool
	for _, id := range ids {
		s, err := txnsession.New(nc, id, txnsession.ForLoop())
		require.NoError(o, err)
		require.NoError(o, s.Initialize(o.ctx()))
		p, err := producer.New(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(o, err)
		turns = append(turns, func() (committed bool) {
			require.NoError(o, s.Begin(o.ctx()))
			for _, topic := range topics {
				p.ProduceSync(o.ctx(), &kgo.Record{Topic: topic}) // Commit has the error
			}
			if err := s.Commit(o.ctx()); err != nil {
				require.ErrorIs(o, err, txnsession.ErrLostMarker)
				require.NoError(o, s.Abort(o.ctx()))
				return false
			}
			require.NoError(o, s.Close(o.ctx()))
			return true
		})
	}
	for ; len(turns) > 0 && failures <= len(topics); turns = turns[1:] {
		if !turns[0]() {
			failures, turns = failures+1, append(turns, turns[0])
		}
	}
	return failures
}

func TestTopicsThatAFailedTransactionDidNotReachAreRepairedToo(t *testing.T) {
	for name, ids := range map[string][]string{"one ID": {"g/a"}, "two IDs in turn": {"g/a", "g/b"}} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				topics := o.topics(6)
				require.Zero(o, o.failuresOfFanOut(ids, topics))
				bubble.Pass(10 * time.Second)
				o.longTransaction(topics...)
				for _, topic := range topics {
					o.takeTopicOfflineAndBack(topic)
				}
				require.Equal(o, 1, o.failuresOfFanOut(ids, topics))
			}, documented)
		})
	}
}
