package txnloop_test

import (
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Two of kgo's sessions are replaced by loops, one by one, while input arrives. Then one comes back.
func TestRollingDeploymentFromKgo(t *testing.T) {
	for name, c := range map[string]struct {
		spec     kafkatest.Spec
		balancer []kgo.Opt
	}{
		"cooperative": {kafkatest.Latest(), nil},
		"KIP-848":     {kafkatest.Latest(), []kgo.Opt{kgo.ServerSideBalancer()}},
		"range, 3.9":  {kafkatest.Kafka39(), []kgo.Opt{kgo.Balancers(kgo.RangeBalancer())}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name == "KIP-848" {
				kafkatest.Needs(t, kafkatest.KIP848)
			}
			d := newDeployment(t, c.spec, c.balancer...)
			stopFirst, stopSecond := d.startOld("-0"), d.startOld("-1")
			stopLoop := d.startNew()
			stopFirst()
			d.startNew()
			stopSecond()
			d.startOld("-0")
			stopLoop()
			d.requireEachOnce()
		})
	}
}

func TestTransactionOfAnOldIDStaysOpenUntilItIsAborted(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions) // for Leftovers
	d := newDeployment(t, kafkatest.Latest())
	killed, err := kgo.NewClient(append(d.opts, kgo.TransactionalID(d.group+"-0"), kgo.TransactionTimeout(5*time.Minute))...)
	require.NoError(t, err)
	defer killed.Close()
	require.NoError(t, killed.BeginTransaction())
	require.NoError(t, killed.ProduceSync(t.Context(), &kgo.Record{Topic: d.out}).FirstErr())
	d.startNew()
	require.Empty(t, d.output())

	committer, err := txnsession.NewCommitter(d.nc)
	require.NoError(t, err)
	left, err := committer.Leftovers(t.Context(), d.group+"-")
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.NoError(t, committer.AbortLeftovers(t.Context(), left).FirstErr())
	d.requireEachOnce()
}

// docs/migrating.md advises a prefix that matches only dead processes.
func TestPrefixOfOldIDsSparesALoopsTransactionOnlyWithItsDash(t *testing.T) {
	t.Parallel()
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.BeginWithKgo("billing-0")
		running := e.Initialized("billing/orders/0/0") // an ID of the loop
		e.Begin(running, "new")

		committer, err := txnsession.NewCommitter(e.Client)
		require.NoError(t, err)
		left, err := committer.Leftovers(t.Context(), bubble.IfFollowed(isFollowed, "billing-", "billing"))
		require.NoError(t, err)
		require.NoError(t, committer.AbortLeftovers(t.Context(), left).FirstErr())
		require.Equal(t, isFollowed, running.Commit(t.Context()) == nil)
		e.RequireOrders(bubble.IfFollowed(isFollowed, "new", ""))
	})
}

// docs/migrating.md advises keeping the group name.
func TestLoopResumesAtAnotherProgramsOffsetsOnlyUnderItsGroupName(t *testing.T) {
	t.Parallel()
	for group, want := range map[string][]string{"billing": {"cake"}, "another": {"tea", "cake"}} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			e.Write("tea")
			copySourceTo(e, "invoices", txnloop.ConsumerGroup("billing", []string{"orders"}))
			e.Write("cake")
			copySourceTo(e, "bills", txnloop.ConsumerGroup(group, []string{"orders"}))
			e.RequireCommitted("invoices", "tea")
			e.RequireCommitted("bills", want...)
		})
	}
}

func TestAShareGroupContinuesAtAConsumerGroupsFinalOffsets(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	d := newDeployment(t, kafkatest.Latest())
	stop := d.startNew()
	d.requireEachOnce()
	stop()
	d.produce() // while neither group runs

	shared, claims := d.group+"-shared", d.group+"-claims"
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), d.nc, shared, settings))
	require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), d.nc, claims, nil))
	admin := kadm.NewClient(d.input)
	final, err := admin.FetchOffsets(kadm.RequireStable(t.Context()), d.group)
	require.NoError(t, err)
	results, err := admin.AlterShareGroupOffsets(t.Context(), shared, final.Offsets())
	require.NoError(t, err)
	require.Len(t, results[d.in], inputPartitions)
	for _, err := range results[d.in] {
		require.NoError(t, err)
	}

	loop, err := txnloop.New(d.nc, txnloop.ShareGroup(shared, []string{d.in}, shareconsumer.ClaimLog(claims)),
		txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: d.out, Value: r.Value}, nil)
			return nil
		}))
	require.NoError(t, err)
	d.start(loop.Run, func() bool { return loop.Stats().Records > 0 })
	d.requireEachOnce()
}

// docs/migrating.md advises starting the share group from the consumer group's final offsets.
func TestShareGroupWithoutTheConsumerGroupsOffsetsRepeatsItsRecords(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write("tea")
		copySourceTo(e, "bills", txnloop.ConsumerGroup("billing", []string{"orders"}))
		e.SetUpShareGroup("shared-billing")
		copySourceTo(e, "bills", txnloop.ShareGroup("shared-billing", []string{"orders"}, shareconsumer.ClaimLog("ktxn-claims")))
		e.RequireCommitted("bills", "tea", "tea")
	})
}

// docs/migrating.md shows newBillingLoop.

func newBillingLoop(nc *netclient.Client, handle txnloop.Handler) (*txnloop.Loop, error) {
	orders := txnloop.ConsumerGroup("billing", []string{"orders"}, kgo.Balancers(kgo.RangeBalancer()))
	likeLibrdkafka := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaHasher(crc32.ChecksumIEEE)))
	return txnloop.New(nc, orders, handle, txnloop.ProducerOpts(likeLibrdkafka))
}

func TestALoopThatReplacesConfluentKafkaGoJoinsItsGroupAndMovesNoKey(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		// This member offers librdkafka's default balancers. It reads another topic, so the loop gets all orders.
		joined := make(chan struct{})
		signalJoin := sync.OnceFunc(func() { close(joined) })
		old, err := kgo.NewClient(append(e.Cluster.Opts(), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("payments"),
			kgo.Balancers(kgo.RangeBalancer(), kgo.RoundRobinBalancer()),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { signalJoin() }))...)
		require.NoError(t, err)
		defer old.Close()
		<-joined
		for key := range testkit.LibrdkafkaPartitions {
			require.NoError(t, old.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Key: []byte(key)}).FirstErr())
		}

		loop, err := newBillingLoop(e.Client, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: "balances", Key: r.Key}, nil)
			return nil
		}))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.Within(20*time.Second)))

		records, err := e.Cluster.ReadCommitted(t.Context(), "balances")
		require.NoError(t, err)
		got := make(map[string]int32)
		for _, r := range records {
			got[string(r.Key)] = r.Partition
		}
		require.Equal(t, testkit.LibrdkafkaPartitions, got)
	}, txntest.SeedTopics(6, "balances"))
}

// copySourceTo runs a loop that copies its input to a topic, until it has nothing left to do.
func copySourceTo(e *bubble.Env, topic string, source txnloop.Source) {
	loop, err := txnloop.New(e.Client, source, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value}, nil)
		return nil
	}))
	require.NoError(e.T, err)
	require.NoError(e.T, loop.Run(e.Within(10*time.Second)))
}

// deployment is a group whose members copy numbers from one topic to another.
type deployment struct {
	t              *testing.T
	opts, balancer []kgo.Opt
	nc             *netclient.Client
	input          *kgo.Client
	group, in, out string
	sent           []string
}

const inputPartitions = 6

func newDeployment(t *testing.T, spec kafkatest.Spec, balancer ...kgo.Opt) *deployment {
	c := kafkatest.Shared(t, spec)
	d := &deployment{
		t: t, opts: slices.Clip(c.Opts()), balancer: balancer,
		group: kafkatest.UniqueID(t), in: kafkatest.Topic(t, c, inputPartitions), out: kafkatest.Topic(t, c, 1),
	}
	var err error
	d.nc, err = netclient.New(d.opts...)
	require.NoError(t, err)
	t.Cleanup(d.nc.Close)
	d.input, err = kgo.NewClient(append(d.opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	t.Cleanup(d.input.Close)
	return d
}

// start runs a member, and writes input until the member has committed some.
func (d *deployment) start(run func(context.Context) error, hasCommitted func() bool) (stop func()) {
	ctx, cancel := context.WithCancel(d.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(d.t, run(ctx)) })
	stop = func() { cancel(); running.Wait() }
	d.t.Cleanup(stop)
	for began := time.Now(); !hasCommitted(); <-time.After(20 * time.Millisecond) {
		require.Less(d.t, time.Since(began), time.Minute, "the new member gets work")
		d.produce()
	}
	return stop
}

func (d *deployment) produce() {
	r := &kgo.Record{Topic: d.in, Partition: int32(len(d.sent) % inputPartitions), Value: []byte(strconv.Itoa(len(d.sent)))}
	require.NoError(d.t, d.input.ProduceSync(d.t.Context(), r).FirstErr())
	d.sent = append(d.sent, string(r.Value))
}

func (d *deployment) startOld(idSuffix string) (stop func()) {
	s, err := kgo.NewGroupTransactSession(slices.Concat(d.opts, d.balancer, []kgo.Opt{
		kgo.TransactionalID(d.group + idSuffix), kgo.ConsumerGroup(d.group), kgo.ConsumeTopics(d.in),
		kgo.HeartbeatInterval(500 * time.Millisecond), kgo.FetchMaxWait(200 * time.Millisecond),
	})...)
	require.NoError(d.t, err)
	var hasCommitted atomic.Bool
	return d.start(func(ctx context.Context) error {
		defer s.Close()
		for whole := context.WithoutCancel(ctx); ; {
			fetches := s.PollFetches(ctx)
			if ctx.Err() != nil {
				return nil
			}
			if err := errors.Join(fetches.Err(), s.Begin()); err != nil {
				return err
			}
			written := kgo.AbortingFirstErrPromise(s.Client())
			fetches.EachRecord(func(r *kgo.Record) { s.Produce(whole, &kgo.Record{Topic: d.out, Value: r.Value}, written.Promise()) })
			committed, err := s.End(whole, written.Err() == nil)
			if err != nil {
				return err
			}
			hasCommitted.CompareAndSwap(false, committed && fetches.NumRecords() > 0)
		}
	}, hasCommitted.Load)
}

func (d *deployment) newLoop(opts ...kgo.Opt) *txnloop.Loop {
	loop, err := txnloop.New(d.nc, txnloop.ConsumerGroup(d.group, []string{d.in}, opts...),
		txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: d.out, Value: r.Value}, nil)
			return nil
		}))
	require.NoError(d.t, err)
	return loop
}

func (d *deployment) startNew() (stop func()) {
	loop := d.newLoop(d.balancer...)
	return d.start(loop.Run, func() bool { return loop.Stats().Records > 0 })
}

func (d *deployment) output() (values []string) {
	recs, err := readback.Visible(d.t.Context(), d.opts, d.out)
	require.NoError(d.t, err)
	for _, r := range recs {
		values = append(values, string(r.Value))
	}
	return values
}

// requireEachOnce adds a last record to each partition, before which any duplicate would come.
func (d *deployment) requireEachOnce() {
	for range inputPartitions {
		d.produce()
	}
	require.Eventually(d.t, func() bool { return len(d.output()) >= len(d.sent) }, time.Minute, 200*time.Millisecond)
	require.ElementsMatch(d.t, d.sent, d.output())
}
