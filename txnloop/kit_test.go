package txnloop_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "4")             // they mostly wait; go test's -parallel comes after this
	slog.SetDefault(slog.New(slog.DiscardHandler)) // the failures that tests cause would bury a test's own
	goleak.VerifyTestMain(kafkatest.Main(m))
}

// setup is a kind of cluster and a kind of group.
type setup struct {
	name          string
	kafka         *kafkatest.Spec // nil: embedded, in a synctest bubble
	cluster       []txntest.Opt
	share, claims bool
	consumer      []kgo.Opt
}

var (
	eagerOpts  = []kgo.Opt{kgo.Balancers(kgo.RangeBalancer())}
	kip848Opts = []kgo.Opt{kgo.ServerSideBalancer()}

	cooperative = setup{name: "cooperative"}
	withClaims  = setup{name: "share group with claims", share: true, claims: true}
	withKIP1289 = setup{name: "share group with KIP-1289", share: true, cluster: []txntest.Opt{txntest.KIP1289(txntest.LocksHeld)}}
	kafkaGroup  = setup{name: "kafka, cooperative", kafka: new(kafkatest.Latest())}
	kafkaShare  = setup{name: "kafka, share group", kafka: new(kafkatest.Latest()), share: true, claims: true}

	eagerTV0    = setup{name: "eager, transaction version 0", consumer: eagerOpts, cluster: []txntest.Opt{txntest.TransactionVersion(0)}}
	kip848      = setup{name: "KIP-848", consumer: kip848Opts}
	kafka39     = setup{name: "kafka 3.9, eager", kafka: new(kafkatest.Kafka39()), consumer: eagerOpts}
	kafkaKIP848 = setup{name: "kafka, KIP-848", kafka: new(kafkatest.Latest()), consumer: kip848Opts}

	embeddedGroups = []setup{cooperative, eagerTV0, kip848}
	groups         = append([]setup{kafkaGroup, kafka39, kafkaKIP848}, embeddedGroups...)
	embedded       = []setup{cooperative, withClaims, withKIP1289}
	alsoKafka      = append([]setup{kafkaGroup, kafkaShare}, embedded...)
	everywhere     = append([]setup{withClaims, withKIP1289, kafkaShare}, groups...)
)

func on(t *testing.T, setups []setup, partitions int, test func(*kit)) {
	t.Helper()
	t.Parallel()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			if s.kafka != nil {
				test(newKit(t, s, partitions))
				return
			}
			synctest.Test(t, func(t *testing.T) { test(newKit(t, s, partitions)) })
		})
	}
}

// kit is a cluster with a group, and topics for input, output and dead letters. The input is a
// sequence of numbers.
type kit struct {
	*testing.T
	setup

	opts                    []kgo.Opt
	embedded                *txntest.Cluster // nil on Kafka
	nc                      *netclient.Client
	raw                     *kgo.Client
	admin                   *kadm.Client
	group, in, out, letters string
	partitions, sent        int
	keys                    int // if set, a number's key is its remainder
}

const sessionTimeout = 6 * time.Second

func newKit(t *testing.T, s setup, partitions int) *kit {
	t.Helper()
	k := &kit{T: t, setup: s, partitions: partitions, group: kafkatest.UniqueID(t)}
	timing := make(map[string]string)
	for _, kind := range []string{"consumer", "share"} {
		if s.kafka == nil {
			kind = "group." + kind
		}
		timing[kind+".heartbeat.interval.ms"], timing[kind+".session.timeout.ms"] = "500", fmt.Sprint(sessionTimeout.Milliseconds())
	}
	if s.kafka != nil {
		if s.share {
			kafkatest.Needs(t, kafkatest.ShareGroups)
		} else if s.name == kafkaKIP848.name {
			kafkatest.Needs(t, kafkatest.KIP848)
		}
		c := kafkatest.Shared(t, *s.kafka)
		k.opts = c.Opts()
		k.in, k.out, k.letters = kafkatest.Topic(t, c, partitions), kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1)
	} else {
		k.in, k.out, k.letters = "in", "out", "letters"
		k.embedded = txntest.NewCluster(t, append([]txntest.Opt{
			txntest.InMemory(), txntest.NumBrokers(1), txntest.KfakeOpts(kfake.BrokerConfigs(timing)),
			txntest.SeedTopics(int32(partitions), k.in), txntest.SeedTopics(1, k.out, k.letters),
		}, s.cluster...)...)
		k.opts = k.embedded.Opts()
	}
	k.nc, k.raw = k.client(), k.kgo()
	k.admin = kadm.NewClient(k.raw)
	if s.kafka != nil && s.kafka.Has(kafkatest.KIP848) {
		if !s.kafka.Has(kafkatest.ShareGroups) {
			delete(timing, "share.heartbeat.interval.ms")
			delete(timing, "share.session.timeout.ms")
		}
		k.config(timing)
	}
	if s.share {
		k.config(map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"})
	}
	if s.claims {
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), k.nc, k.claimLog(), nil))
	}
	return k
}

func (k *kit) claimLog() string { return "claims-" + k.in }

func (k *kit) config(settings map[string]string) {
	k.Helper()
	if k.kafka != nil {
		for name := range settings {
			kafkatest.NeedsGroupSetting(k, name)
		}
	}
	require.NoError(k, shareconsumer.SetGroupConfig(k.Context(), k.nc, k.group, settings))
}

func (k *kit) client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	nc, err := netclient.New(slices.Concat(k.opts, opts)...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

func (k *kit) kgo(opts ...kgo.Opt) *kgo.Client {
	k.Helper()
	cl, err := kgo.NewClient(slices.Concat(k.opts, opts, []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner())})...)
	require.NoError(k, err)
	k.Cleanup(cl.Close)
	return cl
}

// produce writes the next n numbers, round-robin to the partitions.
func (k *kit) produce(n int) { k.produceBy(k.raw, n) }

func (k *kit) produceBy(cl *kgo.Client, n int) {
	k.Helper()
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Partition: int32(k.sent % k.partitions), Value: fmt.Append(nil, k.sent), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("v")}}}
		if k.keys > 0 {
			recs[i].Key = fmt.Append(nil, k.sent%k.keys)
		}
		k.sent++
	}
	require.NoError(k, cl.ProduceSync(k.Context(), recs...).FirstErr())
}

func number(r *kgo.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

// mirror is a handler that writes each number to the output.
func (k *kit) mirror(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
	for _, r := range recs {
		tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value}, nil)
	}
	return nil
}

var errBad = errors.New("the endpoint rejects the record")

// failing returns mirror, which then fails if it had one of the bad numbers.
func (k *kit) failing(bad func(n int) bool) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		_ = k.mirror(ctx, tx, recs)
		if slices.ContainsFunc(recs, func(r *kgo.Record) bool { return bad(number(r)) }) {
			return errBad
		}
		return nil
	}
}

// retriable marks the errors of h as Retriable.
func retriable(h txnloop.Handler) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		return txnloop.Retriable(h(ctx, tx, recs))
	}
}

// taking returns mirror as a handler whose calls take d.
func (k *kit) taking(d time.Duration) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		<-time.After(d)
		return k.mirror(ctx, tx, recs)
	}
}

func oneOf(numbers ...int) func(int) bool {
	return func(n int) bool { return slices.Contains(numbers, n) }
}

func oneByOne(h txnloop.Handler) txnloop.Handler {
	return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error { return h(ctx, tx, []*kgo.Record{r}) })
}

func (k *kit) source() txnloop.Source {
	switch {
	case k.claims:
		return txnloop.ShareGroup(k.group, []string{k.in}, shareconsumer.ClaimLog(k.claimLog()))
	case k.share:
		return txnloop.ShareGroup(k.group, []string{k.in})
	}
	return k.consumerGroup()
}

func (k *kit) consumerGroup(opts ...kgo.Opt) txnloop.Source {
	return k.consumerGroupOf([]string{k.in}, opts...)
}

func (k *kit) consumerGroupOf(topics []string, opts ...kgo.Opt) txnloop.Source {
	return txnloop.ConsumerGroup(k.group, topics, slices.Concat(k.consumer, []kgo.Opt{kgo.SessionTimeout(sessionTimeout)}, opts)...)
}

// committed returns the group's offset in a partition of the input, or -1.
func (k *kit) committed(partition int32) int64 {
	offsets, _ := k.admin.FetchOffsets(k.Context(), k.group)
	if o, ok := offsets.Lookup(k.in, partition); ok && o.Err == nil {
		return o.At
	}
	return -1
}

func (k *kit) records(topic string) []*kgo.Record {
	k.Helper()
	recs, err := readback.Visible(k.Context(), k.opts, topic)
	require.NoError(k, err)
	return recs
}

func (k *kit) read(topic string) (numbers []int) {
	k.Helper()
	for _, r := range k.records(topic) {
		numbers = append(numbers, number(r))
	}
	return numbers
}

func (k *kit) eventually(what string, holds func() bool) {
	k.Helper()
	for began := time.Now(); !holds(); <-time.After(100 * time.Millisecond) {
		require.Less(k, time.Since(began), 90*time.Second, what)
	}
}

// pass advances the clock of the synctest bubble.
func (k *kit) pass(d time.Duration) {
	require.Nil(k, k.kafka)
	time.Sleep(d) //nolint:forbidigo // the clock is simulated
}

// finished waits until each number is either in the output or dead-lettered, exactly once. In a
// consumer group, the output of each partition must be in order.
func (k *kit) finished(dead ...int) {
	k.Helper()
	lastRead := int64(-1)
	k.eventually("all records are processed", func() bool {
		stable := k.stableOffsets()
		if stable >= 0 && stable == lastRead {
			return false // reading costs two new clients
		}
		lastRead = stable
		return len(k.read(k.out))+len(k.read(k.letters)) >= k.sent
	})
	require.ElementsMatch(k, dead, k.read(k.letters))
	got, last := k.read(k.out), make(map[int]int)
	for _, n := range got {
		require.True(k, k.share || n >= last[n%k.partitions], "%d is out of order", n)
		last[n%k.partitions] = n
	}
	got = slices.Sorted(slices.Values(append(got, dead...)))
	require.Len(k, got, k.sent)
	for i, n := range got {
		require.Equal(k, i, n)
	}
}

// stableOffsets returns the sum of the last stable offsets of the output and the dead letters,
// or -1 if it is unknown.
func (k *kit) stableOffsets() (sum int64) {
	listed, err := k.admin.ListCommittedOffsets(k.Context(), k.out, k.letters)
	if err != nil || listed.Error() != nil {
		return -1
	}
	listed.Each(func(o kadm.ListedOffset) { sum += o.Offset })
	return sum
}

// ids returns the group's transactional IDs in one of the states, or all.
func (k *kit) ids(states ...string) []string {
	k.Helper()
	if k.kafka != nil {
		kafkatest.Needs(k, kafkatest.DescribeTransactions)
	}
	listed, err := k.admin.ListTransactions(k.Context(), nil, states)
	require.NoError(k, err)
	return slices.DeleteFunc(listed.TransactionalIDs(), func(id string) bool { return !strings.Contains(id, k.group) })
}

// followedAndIgnored is bubble.FollowedAndIgnored with a kit. The run that ignores the manual's rule shows that the
// test has the case against which the rule protects.
func followedAndIgnored(t *testing.T, s setup, partitions int, test func(k *kit, isFollowed bool)) {
	t.Helper()
	for name, isFollowed := range map[string]bool{"followed": true, "ignored": false} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{s}, partitions, func(k *kit) { test(k, isFollowed) })
		})
	}
}

// billInLoop copies an order to the topic bills.
func billInLoop(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
	return nil
}

// runOnOrdersFor runs a loop of the consumer group "billing" for d.
func runOnOrdersFor(e *bubble.Env, d time.Duration, handle txnloop.Handler, opts ...txnloop.Opt) {
	loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("billing", []string{"orders"}), handle, opts...)
	require.NoError(e.T, err)
	require.NoError(e.T, loop.Run(e.Within(d)))
}
