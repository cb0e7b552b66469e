package e2e_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// Three loops have a transaction open in their output partition when its only replica is killed. The node
// stays down until the coordinator has completed each transaction, without writing its marker.
//
// Two of the transactions have another record to write, so they time out. The returning leader accepts that
// record, because it has seen no abort. The loop then repeats the work, and unless it first repairs the
// marker, its commit publishes both copies.
//
// The third transaction is committed during the outage. Unless its loop repairs the marker, the abort of
// a later transaction with the same ID discards the committed records.
func TestLoopsWriteEachRecordOnceAfterAnOutageBeyondTheTransactionTimeout(t *testing.T) {
	const victim = 3
	kafkatest.Needs(t, kafkatest.LostMarkers, kafkatest.ShareGroups)
	spec := kafkatest.ThreeNodes()
	spec.Overrides = "transaction.state.log.num.partitions=1\noffsets.topic.num.partitions=1\nshare.coordinator.state.topic.num.partitions=1\n" +
		"group.share.heartbeat.interval.ms=500"
	c := kafkatest.Own(t, spec)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	for _, topic := range []string{"__transaction_state", "__consumer_offsets", "__share_group_state"} {
		require.NoError(t, c.MoveLeader(ctx, topic, 0, 1)) // no coordinator dies with the victim
	}

	loops := []*outageLoop{
		{name: "consumer-group-times-out", timesOut: true},
		{name: "share-group-times-out", timesOut: true, isShare: true},
		{name: "commits-then-aborts"},
	}
	mayWrite, killed := make(chan struct{}), make(chan struct{})
	for _, l := range loops {
		l.mayWrite, l.killed = mayWrite, killed
		defer l.start(ctx, t, c, victim)()
	}
	// The groups take different times to start, which must not count toward a transaction's timeout.
	for _, l := range loops {
		l.await(ctx, "the handler is called", l.isCalled.Load)
	}
	close(mayWrite)
	for _, l := range loops {
		l.await(ctx, "the first record is written", func() bool { return l.first.Load() != nil })
	}

	require.NoError(t, c.Kill(victim))
	close(killed)
	for _, l := range loops {
		l.awaitCompletion(ctx)
	}
	require.NoError(t, c.Restart(ctx, victim))

	// A loop alternates between two transactional IDs, so it takes two more inputs to use both again.
	for i, input := range []string{"b", "c"} {
		for _, l := range loops {
			l.awaitCommitted(ctx, int64(i+1))
			l.send(ctx, input)
		}
	}
	for _, l := range loops {
		l.awaitCommitted(ctx, 3)
		l.verify(ctx)
	}
}

// outageLoop writes two records for each input: "a1" and "a2" for "a". The outage begins during the first
// call for "a".
type outageLoop struct {
	*kit

	name             string // of the group and the output topic
	isShare          bool
	timesOut         bool // the node is killed between "a1" and "a2", rather than after both
	mayWrite, killed <-chan struct{}

	other *kgo.Client
	loop  *txnloop.Loop

	isCalled, hasFirstIDAborted atomic.Bool
	first                       atomic.Pointer[txnsession.Txn] // set once it has written what precedes the outage
}

func (l *outageLoop) input() string { return l.name + "-input" }

// start creates the topics, sends "a", and runs the loop until stop is called.
func (l *outageLoop) start(ctx context.Context, t *testing.T, c *kafkatest.Cluster, victim int) (stop func()) {
	t.Helper()
	l.kit = &kit{testkit.New(t, c.Seeds(), l.name)}
	l.Kafka = c
	l.other = l.Kgo(kgo.UnknownTopicRetries(-1))
	require.NoError(t, c.CreateUnreplicatedTopic(ctx, l.input(), 1))
	require.NoError(t, c.CreateUnreplicatedTopic(ctx, l.name, victim))
	l.send(ctx, "a")

	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	source := txnloop.ConsumerGroup(l.name, []string{l.input()})
	if l.isShare {
		const claims = "claims"
		require.NoError(t, shareconsumer.CreateClaimLog(ctx, nc, claims, nil))
		require.NoError(t, shareconsumer.SetGroupConfig(ctx, nc, l.name, map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}))
		source = txnloop.ShareGroup(l.name, []string{l.input()}, shareconsumer.ClaimLog(claims))
	}
	var opts []txnloop.Opt
	if l.timesOut {
		opts = append(opts, txnloop.HandlerTimeout(5*time.Second)) // transactions time out after 15 s instead of 40 s
	}
	// The handler waits with the test's context, so that a slow machine does not fail the call.
	l.loop, err = txnloop.New(nc, source, func(_ context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		return l.handle(ctx, tx, string(recs[0].Value))
	}, append(opts, txnloop.MaxRecords(1))...)
	require.NoError(t, err)

	running, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- l.loop.Run(running) }()
	return func() {
		cancel()
		assert.NoError(t, <-ended, l.name)
	}
}

func (l *outageLoop) handle(ctx context.Context, tx *txnloop.Tx, input string) error {
	outputs := []string{input + "1", input + "2"}
	switch {
	case !l.isCalled.Swap(true):
		early := len(outputs)
		if l.timesOut {
			early--
		}
		if err := awaitClosed(ctx, l.mayWrite); err != nil {
			return err
		}
		txn, err := l.writeNow(ctx, tx, outputs[:early])
		if err != nil {
			return err
		}
		l.first.Store(txn)
		if err := awaitClosed(ctx, l.killed); err != nil {
			return err
		}
		outputs = outputs[early:]
	case !l.timesOut && !l.hasFirstIDAborted.Load():
		// The input does not tell which ID has its turn, because a refresh of the offsets takes one too.
		txn, err := l.writeNow(ctx, tx, []string{"aborted"})
		if err != nil {
			return err
		}
		l.hasFirstIDAborted.Store(txn.ProducerID() == l.first.Load().ProducerID())
		return errors.New("injected handler failure")
	}
	for _, value := range outputs {
		tx.Produce(ctx, &kgo.Record{Topic: l.name, Value: []byte(value)}, nil)
	}
	return nil
}

// writeNow returns when the leader has accepted the values. Without Enlist, the loop would hold them
// until it commits.
func (l *outageLoop) writeNow(ctx context.Context, tx *txnloop.Tx, values []string) (*txnsession.Txn, error) {
	written := make(chan error, len(values))
	for _, value := range values {
		tx.Produce(ctx, &kgo.Record{Topic: l.name, Value: []byte(value)}, func(_ *kgo.Record, err error) { written <- err })
	}
	txn, err := tx.Enlist(idleParticipant{}, txnsession.PhaseWork)
	for i := 0; i < len(values) && err == nil; i++ {
		select {
		case err = <-written:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return txn, err
}

// awaitCompletion waits until the coordinator has completed the first transaction. If that is an abort, the
// transaction has timed out: its loop is still waiting for the leader.
func (l *outageLoop) awaitCompletion(ctx context.Context) {
	l.Helper()
	state := "CompleteCommit"
	if l.timesOut {
		state = "CompleteAbort"
	}
	l.await(ctx, "the first transaction is in "+state, func() bool {
		// The request to the dead node fails.
		listed, _ := kadm.NewClient(l.other).ListTransactions(ctx, []int64{l.first.Load().ProducerID()}, []string{state})
		return len(listed) > 0
	})
}

func (l *outageLoop) send(ctx context.Context, value string) {
	l.Helper()
	require.NoError(l, l.other.ProduceSync(ctx, &kgo.Record{Topic: l.input(), Value: []byte(value)}).FirstErr())
}

func (l *outageLoop) awaitCommitted(ctx context.Context, inputs int64) {
	l.Helper()
	l.await(ctx, "the input is committed", func() bool { return l.loop.Stats().Records >= inputs })
}

// verify checks what consumers see, and that the log has the records that could have made it wrong.
func (l *outageLoop) verify(ctx context.Context) {
	l.Helper()
	assert.Equal(l, []string{"a1", "a2", "b1", "b2", "c1", "c2"}, testkit.Values(l.Committed()), l.name)

	all, err := readback.All(ctx, l.Kafka.Opts(), l.name)
	require.NoError(l, err)
	first := l.first.Load()
	ofProducer := slices.DeleteFunc(all, func(r *kgo.Record) bool { return r.ProducerID != first.ProducerID() })
	ofFirst := slices.DeleteFunc(slices.Clone(ofProducer), func(r *kgo.Record) bool { return r.ProducerEpoch != first.ProducerEpoch() })
	require.Equal(l, []string{"a1", "a2"}, testkit.Values(ofFirst), "%s: the records of the first transaction", l.name)
	if l.timesOut {
		assert.Greater(l, ofFirst[1].LeaderEpoch, ofFirst[0].LeaderEpoch, "%s: the last record is written after the outage", l.name)
	} else {
		assert.Contains(l, testkit.Values(ofProducer), "aborted", "%s: the first transaction's producer aborts later", l.name)
	}
}

func (l *outageLoop) await(ctx context.Context, what string, holds func() bool) {
	l.Helper()
	require.NoError(l, pollUntil(ctx, holds), "%s: waiting until %s", l.name, what)
}

func awaitClosed(ctx context.Context, ch <-chan struct{}) error {
	select {
	case <-ch:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

type idleParticipant struct{}

func (idleParticipant) Flush(context.Context) error   { return nil }
func (idleParticipant) Discard(context.Context) error { return nil }
func (idleParticipant) Settle(txnsession.Verdict)     {}
