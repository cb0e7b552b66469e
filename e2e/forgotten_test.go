package e2e_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// txnsession/end_forgotten.go explains how a coordinator forgets. A forgotten partition gets no marker, so its records
// hold up consumers, and then take the outcome of the ID's next transaction.
func TestTransactionEndsInThePartitionsThatItsCoordinatorForgets(t *testing.T) {
	kafkatest.Needs(t, kafkatest.TV2)
	c := startForgetfulCluster(t, 5*time.Minute)

	t.Run("commit", func(t *testing.T) {
		k := newForgetfulKit(t, c)
		s := k.ready(k.Client())
		p := k.producer(s)
		k.open(s, p, "remembered")
		k.forgetNextAdd(func(ctx context.Context) error {
			p.Produce(ctx, record(1, "forgotten"), nil)
			return s.Commit(ctx)
		})
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), record(1, "aborted")).FirstErr())
		require.NoError(t, s.Abort(k.Ctx()))
		require.ElementsMatch(t, []string{"remembered", "forgotten"}, testkit.Values(k.Committed()))
	})

	t.Run("abort", func(t *testing.T) {
		k := newForgetfulKit(t, c)
		s := k.ready(k.Client())
		p := k.producer(s)
		require.NoError(t, s.Begin(k.Ctx()))
		k.forgetNextAdd(func(ctx context.Context) error {
			if err := p.ProduceSync(ctx, record(0, "forgotten")).FirstErr(); err != nil {
				return err
			}
			return s.Abort(ctx)
		})
		k.open(s, p, "committed")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"committed"}, testkit.Values(k.Committed()))
	})

	t.Run("prepared claim", func(t *testing.T) { testPreparedClaimWithForgottenOutput(t, c) })

	t.Run("loop", func(t *testing.T) {
		k := newForgetfulKit(t, c)
		process := k.startCopying()
		require.NoError(t, process(k.Ctx(), "first ID"))
		require.NoError(t, process(k.Ctx(), "second ID"))
		k.forgetNextAdd(func(ctx context.Context) error { return process(ctx, "forgotten") })
		require.Equal(t, []string{"first ID", "second ID", "forgotten"}, testkit.Values(k.Committed()))
	})
}

// A session does not repeat the adds of a prepared transaction, so only the operator's pause protects it.
func TestAdvisedPauseBetweenCoordinatorMovesKeepsATransactionWhole(t *testing.T) {
	const (
		advice         = "Between two moves of a coordinator, wait a minute, and until no replica lags."
		pause          = time.Minute
		defaultLagTime = 30 * time.Second
	)
	kafkatest.Needs(t, kafkatest.TV2)
	page, err := os.ReadFile("../docs/lost-markers.md")
	require.NoError(t, err)
	require.Contains(t, string(page), advice)

	k := newForgetfulKit(t, startForgetfulCluster(t, defaultLagTime))
	s := k.ready(k.Client(), txnsession.TransactionTimeout(10*time.Minute))
	p := k.producer(s)
	k.open(s, p, "remembered")
	add := k.interruptNextAdd(func(ctx context.Context) error {
		p.Produce(ctx, record(1, "forgotten"), nil)
		_, err := s.Prepare(ctx)
		return err
	})
	require.NoError(t, <-add.result)
	require.Equal(t, add.logSizeBefore, k.stateLogSize(laggingNode), "the lagging node must lack the add")

	// The node stays behind until its quota is raised, so the rest of the pause changes nothing once the lag shows.
	showsLag := pollUntil(k.Within(pause), func() bool { return !k.isInSync(laggingNode) }) == nil
	if showsLag {
		k.setReplicationQuota(unlimitedQuota)
		k.until("no replica lags", func() bool { return k.isInSync(laggingNode) })
	}
	k.moveCoordinator(laggingNode)
	k.setReplicationQuota(unlimitedQuota)

	require.NoError(t, s.Commit(k.Ctx()))
	require.NoError(t, s.Begin(k.Ctx()))
	require.NoError(t, p.ProduceSync(k.Ctx(), record(1, "aborted")).FirstErr())
	require.NoError(t, s.Abort(k.Ctx()))
	require.ElementsMatch(t, []string{"remembered", "forgotten"}, testkit.Values(k.Committed()))
}

const (
	stateTopic     = "__transaction_state"
	laggingNode    = 3
	unlimitedQuota = "1000000000000"
)

// startForgetfulCluster starts three nodes with one transaction coordinator, and lagTime as replica.lag.time.max.ms.
func startForgetfulCluster(t *testing.T, lagTime time.Duration) *kafkatest.Cluster {
	t.Helper()
	spec := kafkatest.ThreeNodes()
	spec.Overrides = "transaction.state.log.num.partitions=1\noffsets.topic.num.partitions=1\n" +
		fmt.Sprintf("replica.lag.time.max.ms=%d\nreplication.quota.window.num=300", lagTime.Milliseconds())
	return kafkatest.Own(t, spec)
}

// forgetfulKit is a kit on three nodes, with one transaction coordinator that it can make forget an add.
type forgetfulKit struct {
	*kit

	plain *kgo.Client
	admin *kadm.Client
}

func newForgetfulKit(t *testing.T, c *kafkatest.Cluster) *forgetfulKit {
	t.Helper()
	k := &forgetfulKit{kit: &kit{testkit.On(t, c, 2)}}
	k.plain = k.Kgo(kgo.UnknownTopicRetries(-1), kgo.ProducerBatchCompression(kgo.NoCompression()))
	k.admin = kadm.NewClient(k.plain)
	k.moveCoordinator(2)
	return k
}

// forgetNextAdd runs work, which must write the record "forgotten" to a new partition and then end the transaction.
// Meanwhile the coordinator moves from node 1 to node 2, and on to the lagging node.
func (k *forgetfulKit) forgetNextAdd(work func(context.Context) error) {
	k.Helper()
	add := k.interruptNextAdd(work)
	k.until("node 2 has logged the transaction's next step", func() bool { return k.stateLogSize(2) > add.logSizeAfter })
	require.Equal(k, add.logSizeBefore, k.stateLogSize(laggingNode), "the lagging node must lack the add")

	k.moveCoordinator(laggingNode)
	k.setReplicationQuota(unlimitedQuota)
	require.NoError(k, <-add.result)
}

// interruptedAdd is an add that node 2 has confirmed, although the lagging node has not copied it.
type interruptedAdd struct {
	logSizeBefore, logSizeAfter int64        // the size of the coordinator's log without and with the add
	result                      <-chan error // of the work that has caused the add
}

// interruptNextAdd starts work, which must write the record "forgotten" to a new partition. It moves the coordinator
// from node 1 to node 2 during the add, and returns when the record is written.
func (k *forgetfulKit) interruptNextAdd(work func(context.Context) error) interruptedAdd {
	k.Helper()
	k.until("the coordinator is idle", func() bool {
		ending, err := k.admin.ListTransactions(k.Ctx(), nil, []string{"PrepareCommit", "PrepareAbort"})
		return err == nil && len(ending) == 0
	})
	k.exhaustReplicationQuota()
	k.moveCoordinator(1)
	replicated := k.stateLogSize(laggingNode)

	done := make(chan error, 1)
	ctx := k.Ctx()
	go func() { done <- work(ctx) }()
	k.until("node 2 has copied the add", func() bool { return k.stateLogSize(2) > replicated })
	withAdd := k.stateLogSize(2)

	k.moveCoordinator(2)
	k.until("the record is written", func() bool {
		all, err := readback.All(k.Ctx(), k.Kafka.Opts(), k.Topic)
		require.NoError(k, err)
		return slices.Contains(testkit.Values(all), "forgotten")
	})
	return interruptedAdd{logSizeBefore: replicated, logSizeAfter: withAdd, result: done}
}

// isInSync reports whether the cluster lists a node as an in-sync replica of the coordinator's log.
func (k *forgetfulKit) isInSync(node int32) bool {
	k.Helper()
	req := kmsg.NewPtrMetadataRequest() // kadm would return cached metadata
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: kmsg.StringPtr(stateTopic)}}
	resp, err := req.RequestWith(k.Ctx(), k.plain)
	require.NoError(k, err)
	return slices.Contains(resp.Topics[0].Partitions[0].ISR, node)
}

// exhaustReplicationQuota keeps the lagging node from copying the coordinator's log once that log has a new leader.
// Until then, the node knows that it is in sync, and ignores the quota.
func (k *forgetfulKit) exhaustReplicationQuota() {
	k.Helper()
	const setting = "follower.replication.throttled.replicas"
	noise := kafkatest.Topic(k, k.Kafka, 1)
	require.NoError(k, k.Kafka.MoveLeader(k.Ctx(), noise, 0, 1))
	write := func() {
		require.NoError(k, k.plain.ProduceSync(k.Ctx(), &kgo.Record{Topic: noise, Value: make([]byte, 100_000)}).FirstErr())
	}
	write() // shows the lagging node that it is in sync
	_, err := k.admin.AlterTopicConfigs(k.Ctx(), []kadm.AlterConfig{{Name: setting, Value: kmsg.StringPtr("*")}}, noise, stateTopic)
	require.NoError(k, err)
	k.setReplicationQuota("1")
	write()
}

// setReplicationQuota returns when the lagging node has applied the quota, and so all earlier changes of settings.
func (k *forgetfulKit) setReplicationQuota(bytesPerSecond string) {
	k.Helper()
	quota := kadm.AlterConfig{Name: "follower.replication.throttled.rate", Value: &bytesPerSecond}
	_, err := k.admin.AlterBrokerConfigs(k.Ctx(), []kadm.AlterConfig{quota}, laggingNode)
	require.NoError(k, err)
	kafkatest.Topic(k, k.Kafka, 1) // nodes apply the cluster's changes in order, and this waits until all know the topic
}

func (k *forgetfulKit) moveCoordinator(node int) {
	k.Helper()
	require.NoError(k, k.Kafka.MoveCoordinator(k.Ctx(), "any", node))
}

// stateLogSize returns the bytes in a node's replica of the coordinator's log.
func (k *forgetfulKit) stateLogSize(node int32) int64 {
	k.Helper()
	var log kadm.TopicsSet
	log.Add(stateTopic, 0)
	dirs, err := k.admin.DescribeBrokerLogDirs(k.Ctx(), node, log)
	require.NoError(k, err)
	return dirs.Size()
}

func (k *forgetfulKit) until(what string, holds func() bool) {
	k.Helper()
	require.NoError(k, pollUntil(k.Ctx(), holds), "waiting until %s", what)
}

// startCopying runs a loop that copies its input to the kit's topic. process returns when the loop has committed a value.
func (k *forgetfulKit) startCopying() (process func(ctx context.Context, value string) error) {
	k.Helper()
	input := kafkatest.Topic(k, k.Kafka, 1)
	copyRecord := func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		written := make(chan struct{})
		tx.Produce(ctx, &kgo.Record{Topic: k.Topic, Key: []byte("key"), Value: recs[0].Value}, func(*kgo.Record, error) { close(written) })
		// Enlist sends the record now, so that its partition is added before the group.
		if _, err := tx.Enlist(idleParticipant{}, txnsession.PhaseWork); err != nil {
			return err
		}
		return awaitClosed(ctx, written)
	}
	loop, err := txnloop.New(k.Client(), txnloop.ConsumerGroup(input, []string{input}), copyRecord, txnloop.MaxRecords(1))
	require.NoError(k, err)
	running, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- loop.Run(running) }()
	k.Cleanup(func() {
		stop()
		require.NoError(k, <-ended)
	})
	return func(ctx context.Context, value string) error {
		before := loop.Stats().Records
		if err := k.plain.ProduceSync(ctx, &kgo.Record{Topic: input, Value: []byte(value)}).FirstErr(); err != nil {
			return err
		}
		return pollUntil(ctx, func() bool { return loop.Stats().Records > before })
	}
}

// pollUntil returns nil when a condition holds, or an error when ctx is done.
func pollUntil(ctx context.Context, holds func() bool) error {
	for !holds() {
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
