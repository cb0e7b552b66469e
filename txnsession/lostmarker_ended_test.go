package txnsession_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// In these tests the coordinator ends a transaction that its session believes open. No connection breaks.

func (o *outage) produce(p *producer.Producer, partition int32, value string) error {
	return p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: partition, Value: []byte(value)}).FirstErr()
}

// timeOutUnnoticed lets the open transaction lose the markers of its timeout.
func (o *outage) timeOutUnnoticed() {
	restore := o.takeOffline()
	o.cluster.Advance(time.Hour)
	restore()
}

func TestLateWriteDoesNotHideALostAbort(t *testing.T) {
	t.Parallel()
	abort := func(o *outage, p *producer.Producer) { o.abort(p) }
	failLocally := func(o *outage, p *producer.Producer) error {
		return o.produce(p, 0, strings.Repeat("too large", 1<<20))
	}
	initialize := func(o *outage, p *producer.Producer) { require.NoError(o, p.Initialize(o.ctx())) }
	for name, c := range map[string]struct {
		age  time.Duration // on the session's clock
		fail func(*outage, *producer.Producer) error
		end  func(*outage, *producer.Producer)
	}{
		"rejected commit": {fail: func(o *outage, p *producer.Producer) error { return p.Commit(o.ctx()) }, end: abort},
		"rejected write":  {fail: func(o *outage, p *producer.Producer) error { return o.produce(p, 1, "fenced") }, end: abort},
		"old abort":       {age: time.Minute, end: abort},
		"old initialize":  {age: time.Minute, fail: failLocally, end: initialize},
	} {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				p := o.producerOf(o.process(kgo.ConnIdleTimeout(10*time.Minute)), "g/id")
				o.begin(p, "first", 10)
				o.timeOutUnnoticed()
				bubble.Pass(c.age)
				require.NoError(o, o.produce(p, 0, "late"))
				if c.fail != nil {
					require.Error(o, c.fail(o, p))
				}
				c.end(o, p)
				o.begin(p, "second", 20)
				o.requireOwnOutcomes(p, firstAborts)
			})
		})
	}
}

func TestTakeoverOnTheSameClientRepairsATransactionThatHasTimedOut(t *testing.T) {
	for _, user := range []string{superuser, documented} {
		inOutage(t, outageSetup{user: user, txnVersion: 2}, func(o *outage) {
			session, err := txnsession.New(o.process(), "g/id", txnsession.TransactionTimeout(10*time.Minute))
			require.NoError(o, err)
			defer session.Close(o.ctx())
			old, err := producer.New(session, kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(o, err)
			defer old.Close(o.ctx())
			require.NoError(o, session.Initialize(o.ctx()))
			require.NoError(o, session.Begin(o.ctx()))
			require.NoError(o, o.produce(old, 0, "first"))
			bubble.Pass(2 * time.Minute) // the watcher has had nothing to do
			o.timeOutUnnoticed()
			require.True(o, o.pending(), "the markers are lost")
			p := o.producerOf(old.TransactionSession().Client(), "g/id")
			o.begin(p, "second", 20)
			o.requireOwnOutcomes(p, firstAborts)
		})
	}
}

func TestLateWriteOfAReplacedSessionDoesNotHideItsLostAbort(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(o *outage) {
		old := o.producer()
		o.begin(old, "first", 10)
		restore := o.takeOffline()
		p := o.producerOf(old.TransactionSession().Client(), "g/id")
		restore()
		require.NoError(o, o.produce(old, 0, "late"))
		bubble.Pass(time.Minute)
		o.requireFirst(firstAborts)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

func TestTransactionThatCloseLeftOpenIsWatchedUntilItTimesOut(t *testing.T) {
	eachOutage(t, func(o *outage) {
		o.seedOffsetsTopic()
		p := o.producer()
		o.begin(p, "first", 10)
		cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
		defer cancel()
		require.Error(o, p.Close(ctx))
		require.Positive(o, cut.Hits())
		bubble.Pass(40 * time.Second)
		o.timeOutUnnoticed()
		bubble.Pass(time.Minute)
		o.requireFirst(firstAborts)
	}, superuser)
}

// Before TV2, the leader would take the write for one of the committed transaction.
func TestTransactionThatHasTimedOutDoesNotJoinALostCommit(t *testing.T) {
	inOutage(t, outageSetup{user: reader, txnVersion: 0}, func(o *outage) {
		p := o.producer()
		restore := o.loseMarkersAndStayOffline(p, firstCommits)
		time.AfterFunc(time.Second, func() {
			o.cluster.Advance(time.Hour)
			restore()
		})
		require.NoError(o, p.Begin(o.ctx()))
		require.ErrorIs(o, o.produce(p, 0, "second"), txnsession.ErrLostMarker)
		o.abort(p)
		bubble.Pass(time.Minute)
		o.requireFirst(firstCommits)
	})
}

// The second transaction's write arrives, but its response does not. The marker of the first is written.
func TestLostAbortOfAnUnacknowledgedWriteIsRepaired(t *testing.T) {
	t.Parallel()
	for key, write := range map[kmsg.Key]func(context.Context, *producer.Producer) error{
		kmsg.Produce: func(ctx context.Context, p *producer.Producer) error {
			p.Produce(ctx, &kgo.Record{Topic: "out", Value: []byte("second")}, nil)
			return p.Flush(ctx)
		},
		kmsg.TxnOffsetCommit: func(ctx context.Context, p *producer.Producer) error {
			return p.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: 20}}}, txnsession.Unfenced("g"))
		},
	} {
		t.Run(key.Name(), func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				o.seedOffsetsTopic()
				p := o.producer()
				o.begin(p, "first", 10)
				o.commit(p)
				require.NoError(o, p.Begin(o.ctx()))
				cut := o.cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: txntest.CutAfter, Delay: 2 * time.Second})
				ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
				defer cancel()
				require.Error(o, write(ctx, p))
				require.Equal(o, 1, cut.Hits())
				restore := o.takeOffline()
				o.abort(p)
				restore()
				require.True(o, o.pending())
				bubble.Pass(time.Minute)
				o.requireFirst(firstCommits)
			})
		})
	}
}

// The offsets of the second transaction never arrive, so the pending ones are the first's.
func TestLostCommitIsRepairedAfterTheNextOffsetsHaveFailed(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(o *outage) {
		o.seedOffsetsTopic()
		p := o.producer()
		o.begin(p, "first", 10)
		restore := o.cluster.TakeGroupOffline("g")
		o.commit(p)
		require.NoError(o, p.Begin(o.ctx()))
		ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
		defer cancel()
		require.Error(o, p.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: 20}}}, txnsession.Unfenced("g")))
		o.abort(p)
		restore()
		bubble.Pass(time.Minute)
		o.requireFirst(firstCommits)
	})
}

// An operator who followed the first transaction's verdict would commit the offsets of the second.
func TestWarningBeforeTV2HasNoVerdictIfOffsetsMayBeThoseOfTheNextTransaction(t *testing.T) {
	t.Parallel()
	inOutage(t, outageSetup{user: superuser, txnVersion: 0}, func(o *outage) {
		o.seedOffsetsTopic()
		log := new(testkit.Log)
		p := o.producerOf(o.process(kgo.WithLogger(log)), "g/id")
		o.begin(p, "first", 10)
		o.commit(p)
		other := o.producerOf(o.process(), "g/other") // so that the group's offsets do not show the first commit
		o.begin(other, "other", 15)
		o.commit(other)

		require.NoError(o, p.Begin(o.ctx()))
		held := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.Delay})
		sent := make(chan error)
		go func() {
			sent <- p.SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: 20}}}, txnsession.Unfenced("g"))
		}()
		bubble.Pass(time.Second)
		require.Equal(o, 1, held.Hits())
		restore := o.cluster.TakeGroupOffline("g")
		o.disconnect()
		bubble.Pass(90 * time.Second) // the second transaction times out, and loses its marker
		restore()
		require.ErrorIs(o, <-sent, txnsession.ErrLostMarker)

		o.abort(p)
		loading := o.cluster.Inject(txntest.Fault{ // so that no later check corrects what the retry's has found
			Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code, Times: -1,
		})
		bubble.Pass(time.Minute)
		require.Positive(o, loading.Hits())
		require.True(o, o.pending())
		warnings := log.Entries("cannot be repaired now")
		require.Len(o, warnings, 1)
		require.Equal(o, "unknown", warnings[0].Fields["verdict"])
	})
}

func TestLostMarkerOfACommitWithoutAResponseIsRepairedAfterClose(t *testing.T) {
	eachOutage(t, func(o *outage) {
		old := o.producer()
		o.begin(old, "first", 10)
		restore := o.takeOffline()
		held := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay})
		ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
		defer cancel()
		require.True(o, txnsession.IsOutcomeUnknown(old.Commit(ctx)))
		require.NoError(o, old.Close(o.ctx()))
		held.Remove()
		restore()

		p := o.producerOf(old.TransactionSession().Client(), "g/id")
		bubble.Pass(time.Minute)
		o.requireFirst(firstCommits)
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstCommits)
	})
}
