package fromsarama

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// These tests use real time: sarama holds mutexes during I/O, which would stop a synctest clock.

var forward = txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Key: r.Key, Value: r.Value}, nil)
	return nil
})

type loopFunc func(*netclient.Client, txnloop.Handler) (*txnloop.Loop, error)

func loopWith(group []kgo.Opt, opts ...txnloop.Opt) loopFunc {
	return func(nc *netclient.Client, h txnloop.Handler) (*txnloop.Loop, error) {
		return txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}, group...), h, opts...)
	}
}

// deployment is a group whose members copy orders to bills.
type deployment struct {
	*recipetest.Env
	t    *testing.T
	sent []string
}

func newDeployment(t *testing.T) *deployment {
	return &deployment{Env: recipetest.New(t, txntest.SeedTopics(6, "orders", "bills", "bad-orders")), t: t}
}

func (d *deployment) writeUntil(done func() bool) {
	for began := time.Now(); !done(); <-time.After(50 * time.Millisecond) {
		require.Less(d.t, time.Since(began), 2*time.Minute, "the new member gets work")
		value := strconv.Itoa(len(d.sent))
		d.Write("orders", value, value)
		d.sent = append(d.sent, value)
	}
}

func (d *deployment) newLoop(build loopFunc) *txnloop.Loop {
	nc, err := d.NewClient()
	require.NoError(d.t, err)
	d.t.Cleanup(nc.Close)
	loop, err := build(nc, forward)
	require.NoError(d.t, err)
	return loop
}

// startLoop returns when the loop has committed a record.
func (d *deployment) startLoop(build loopFunc) {
	loop := d.newLoop(build)
	d.Start(func(ctx context.Context, _ *netclient.Client) error { return loop.Run(ctx) })
	d.writeUntil(func() bool { return loop.Stats().Records > 0 })
}

// startSarama returns when the member has committed a record. A nil strategy keeps sarama's default.
func (d *deployment) startSarama(strategy sarama.BalanceStrategy) (_ *member, stop func()) {
	cfg := sarama.NewConfig()
	cfg.Consumer.IsolationLevel = sarama.ReadCommitted
	cfg.Consumer.Offsets.Initial = sarama.OffsetOldest
	cfg.Consumer.Offsets.AutoCommit.Enable = false
	cfg.Consumer.Group.Session.Timeout = 45 * time.Second
	cfg.Consumer.Group.Heartbeat.Interval = 200 * time.Millisecond
	if strategy != nil {
		cfg.Consumer.Group.Rebalance.GroupStrategies = []sarama.BalanceStrategy{strategy}
	}
	group, err := sarama.NewConsumerGroup(d.ListenAddrs(), "billing", cfg)
	require.NoError(d.t, err)
	m := &member{brokers: d.ListenAddrs()}
	stop = d.Start(func(ctx context.Context, _ *netclient.Client) error {
		defer group.Close()
		for ctx.Err() == nil {
			if err := group.Consume(ctx, []string{"orders"}, m); err != nil {
				d.t.Log("sarama rejoins:", err)
			}
		}
		return nil
	})
	d.writeUntil(func() bool { return m.committedAs.Load() != nil })
	return m, stop
}

// member is the sarama service, with a transactional ID for each input partition.
type member struct {
	brokers     []string
	committedAs atomic.Pointer[sarama.ConsumerGroupMetadata]
}

func (*member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (m *member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for msg := range claim.Messages() {
		as := sarama.NewConsumerGroupMetadataFromSession(session, "billing", nil)
		if err := m.bill(msg, func(p sarama.SyncProducer) error { return p.AddMessageToTxnWithGroupMetadata(msg, as, nil) }); err != nil {
			return err
		}
		m.committedAs.Store(as)
	}
	return nil
}

// bill copies msg in a transaction, to which addOffset adds the offset.
func (m *member) bill(msg *sarama.ConsumerMessage, addOffset func(sarama.SyncProducer) error) error {
	cfg := sarama.NewConfig()
	cfg.Net.MaxOpenRequests = 1
	cfg.Producer.Idempotent, cfg.Producer.Return.Successes = true, true
	cfg.Producer.RequiredAcks = sarama.WaitForAll
	cfg.Producer.Transaction.ID = fmt.Sprint("billing-", msg.Partition)
	p, err := sarama.NewSyncProducer(m.brokers, cfg)
	if err != nil {
		return err
	}
	defer p.Close()
	if err := p.BeginTxn(); err != nil {
		return err
	}
	_, _, err = p.SendMessage(&sarama.ProducerMessage{Topic: "bills", Key: sarama.ByteEncoder(msg.Key), Value: sarama.ByteEncoder(msg.Value)})
	if err = errors.Join(err, addOffset(p)); err == nil {
		err = p.CommitTxn()
	}
	if err != nil {
		return errors.Join(err, p.AbortTxn())
	}
	return nil
}

func TestKeysStayOnSaramasPartitions(t *testing.T) {
	moved := func(build loopFunc) (n int) {
		d := newDeployment(t)
		cfg := sarama.NewConfig()
		cfg.Producer.Return.Successes = true
		p, err := sarama.NewSyncProducer(d.ListenAddrs(), cfg)
		require.NoError(t, err)
		defer p.Close()
		partitions := make(map[string]int32)
		for i := range 60 {
			key := fmt.Sprint("customer-", i)
			partitions[key], _, err = p.SendMessage(&sarama.ProducerMessage{Topic: "orders", Key: sarama.StringEncoder(key)})
			require.NoError(t, err)
		}
		loop := d.newLoop(build)
		d.Start(func(ctx context.Context, _ *netclient.Client) error { return loop.Run(ctx) })
		d.Await("bills", len(partitions))
		for _, r := range d.Records("bills") {
			if r.Partition != partitions[string(r.Key)] {
				n++
			}
		}
		return n
	}
	require.Zero(t, moved(NewLoop))
	require.Greater(t, moved(loopWith(nil)), 30, "the default moves most keys")
	if strconv.IntSize == 64 {
		lookalike := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaHasher(fnv32a)))
		require.Positive(t, moved(loopWith(nil, txnloop.ProducerOpts(lookalike))))
	}
}

func TestRollingDeploymentAndRollback(t *testing.T) {
	for name, c := range map[string]struct {
		strategy func() sarama.BalanceStrategy
		loop     loopFunc
	}{
		"default":     {func() sarama.BalanceStrategy { return nil }, NewLoop},
		"round robin": {sarama.NewBalanceStrategyRoundRobin, loopWith([]kgo.Opt{kgo.Balancers(kgo.RoundRobinBalancer())})},
		"sticky":      {sarama.NewBalanceStrategySticky, loopWith([]kgo.Opt{kgo.Balancers(kgo.StickyBalancer())})},
		"cooperative": {sarama.NewBalanceStrategyCooperativeSticky, loopWith(nil)},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDeployment(t)
			_, stop := d.startSarama(c.strategy())
			d.startLoop(c.loop) // sarama leads the group
			stop()
			d.startSarama(c.strategy()) // the loop leads it
			require.ElementsMatch(t, d.sent, d.Await("bills", len(d.sent)))
		})
	}
}

func TestDefaultBalancersCannotShareAGroup(t *testing.T) {
	d := newDeployment(t)
	d.startSarama(nil)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	require.ErrorIs(t, d.newLoop(loopWith(nil)).Run(ctx), kerr.InconsistentGroupProtocol)
}

func TestFormerMemberIsFencedOnlyWithGroupMetadata(t *testing.T) {
	d := newDeployment(t)
	former, stop := d.startSarama(nil)
	stop()
	d.startLoop(NewLoop)
	d.Await("bills", len(d.sent))
	r := d.Records("orders")[0]
	msg := &sarama.ConsumerMessage{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Key: r.Key, Value: r.Value}

	require.NoError(t, former.bill(msg, func(p sarama.SyncProducer) error { return p.AddMessageToTxn(msg, "billing", nil) }))
	require.Len(t, d.Await("bills", len(d.sent)+1), len(d.sent)+1, "a duplicate is committed")
	require.ErrorIs(t, former.bill(msg, func(p sarama.SyncProducer) error {
		return p.AddMessageToTxnWithGroupMetadata(msg, former.committedAs.Load(), nil)
	}), sarama.ErrUnknownMemberId)
}

// A member that takes over a partition gets its offset from an OffsetManager.
func TestSaramaWaitsForALoopsPendingOffsetsOnlyWithReadCommitted(t *testing.T) {
	d := &deployment{Env: recipetest.New(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders")), t: t}
	nextOffset := func(level sarama.IsolationLevel) (int64, error) {
		cfg := sarama.NewConfig()
		cfg.Consumer.IsolationLevel, cfg.Consumer.Offsets.AutoCommit.Enable = level, false
		cfg.Metadata.Retry.Backoff = time.Millisecond
		client, err := sarama.NewClient(d.ListenAddrs(), cfg)
		require.NoError(t, err)
		defer client.Close()
		offsets, err := sarama.NewOffsetManagerFromClient("billing", client)
		require.NoError(t, err)
		defer offsets.Close()
		partition, err := offsets.ManagePartition("orders", 0)
		if err != nil {
			return 0, err
		}
		offset, _ := partition.NextOffset()
		return offset, nil
	}
	loop := d.newLoop(NewLoop)
	d.Start(func(ctx context.Context, _ *netclient.Client) error { return loop.Run(ctx) })
	d.Write("orders", "first", "first")
	d.Await("bills", 1)
	resume := d.StallMarkers()
	defer resume()
	d.Write("orders", "second", "second")
	require.Eventually(t, func() bool { return loop.Stats().Records == 2 }, time.Minute, 10*time.Millisecond)

	stale, err := nextOffset(sarama.ReadUncommitted)
	require.NoError(t, err)
	require.EqualValues(t, 1, stale, "sarama would bill the second order again")
	_, err = nextOffset(sarama.ReadCommitted)
	require.ErrorIs(t, err, sarama.ErrUnstableOffsetCommit)
	resume()
	stable, err := nextOffset(sarama.ReadCommitted)
	require.NoError(t, err)
	require.EqualValues(t, 2, stable)
}

func TestSaramaReadsAbortedOutputUnlessItIsReadCommitted(t *testing.T) {
	d := &deployment{Env: recipetest.New(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders")), t: t}
	d.AbortOnce()
	loop := d.newLoop(loopWith([]kgo.Opt{kgo.HeartbeatInterval(100 * time.Millisecond)}))
	d.Start(func(ctx context.Context, _ *netclient.Client) error { return loop.Run(ctx) })
	d.Write("orders", "key", "tea")
	d.Await("bills", 1)
	d.Write("bills", "key", "end")

	for level, want := range map[sarama.IsolationLevel][]string{
		sarama.NewConfig().Consumer.IsolationLevel: {"tea", "tea", "end"},
		sarama.ReadCommitted:                       {"tea", "end"},
	} {
		cfg := sarama.NewConfig()
		cfg.Consumer.IsolationLevel, cfg.Consumer.MaxWaitTime = level, 100*time.Millisecond
		consumer, err := sarama.NewConsumer(d.ListenAddrs(), cfg)
		require.NoError(t, err)
		bills, err := consumer.ConsumePartition("bills", 0, sarama.OffsetOldest)
		require.NoError(t, err)
		var got []string
		for msg := range bills.Messages() {
			if got = append(got, string(msg.Value)); string(msg.Value) == "end" {
				break
			}
		}
		require.NoError(t, errors.Join(bills.Close(), consumer.Close()))
		require.Equal(t, want, got)
	}
}
