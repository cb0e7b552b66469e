package sharesink_test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) {
	// They wait more than they work; go test's -parallel comes after this.
	if err := flag.Set("test.parallel", "6"); err != nil {
		panic(err)
	}
	slog.SetDefault(slog.New(slog.DiscardHandler)) // the failures that tests cause would bury a test's own
	goleak.VerifyTestMain(kafkatest.Main(m))
}

// backend is a kind of cluster.
type backend struct {
	name string
	real *kafkatest.Spec // nil: the embedded one
}

func spec(s kafkatest.Spec) *kafkatest.Spec { return &s }

var (
	embedded = backend{name: "embedded"}
	kafka44  = backend{name: "kafka " + kafkatest.Version(), real: spec(kafkatest.Latest())}
	kafka41  = backend{name: "kafka 4.1", real: spec(kafkatest.Kafka41())}

	onlyEmbedded = []backend{embedded}
)

// runOn runs a test on a cluster. The embedded one is in a synctest bubble: locks,
// back-offs and time-outs take no real time.
func runOn(t *testing.T, b backend, partitions int, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	if b.real != nil {
		test(newKit(t, b, partitions))
		return
	}
	synctest.Test(t, func(t *testing.T) { test(newKit(t, b, partitions, opts...)) })
}

func on(t *testing.T, backends []backend, partitions int, test func(*kit)) {
	t.Helper()
	t.Parallel()
	for _, b := range backends {
		t.Run(b.name, func(t *testing.T) { runOn(t, b, partitions, test) })
	}
}

// each runs a test on the embedded cluster and on a real Kafka. All members of the group have
// the one partition. With several, those of a killed member are idle for 45 s.
func each(t *testing.T, test func(*kit)) {
	t.Helper()
	eachOf(t, 1, test)
}

// eachOf is each with several partitions.
func eachOf(t *testing.T, partitions int, test func(*kit)) {
	t.Helper()
	on(t, []backend{embedded, kafka44}, partitions, test)
}

// everywhere is eachOf with Kafka 4.1 too, where no lock can be renewed.
func everywhere(t *testing.T, partitions int, test func(*kit)) {
	t.Helper()
	on(t, []backend{embedded, kafka44, kafka41}, partitions, test)
}

// bothModes runs a test in both modes, at-least-once on a real Kafka too.
func bothModes(t *testing.T, test func(*kit, sharesink.Config)) {
	t.Helper()
	bothModesOn(t, []backend{embedded, kafka44}, test)
}

// bothModesOn is bothModes with at-least-once on these clusters. No released Kafka has
// exactly-once without a claim log.
func bothModesOn(t *testing.T, backends []backend, test func(*kit, sharesink.Config), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	t.Run("exactly once", func(t *testing.T) {
		runOn(t, embedded, 1, func(k *kit) { test(k, k.exactlyOnce()) }, opts...)
	})
	t.Run("exactly once with a claim log", func(t *testing.T) {
		runOn(t, embedded, 1, func(k *kit) { test(k, k.withClaimLog()) }, opts...)
	})
	for _, b := range backends {
		t.Run("at least once, "+b.name, func(t *testing.T) {
			runOn(t, b, 1, func(k *kit) { test(k, k.atLeastOnce()) }, opts...)
		})
	}
}

// kit is a cluster with a share group, and topics for input, output and dead letters.
type kit struct {
	*testing.T

	opts                   []kgo.Opt        // to connect
	emb                    *txntest.Cluster // nil: a real one
	real                   *kafkatest.Cluster
	nc                     *netclient.Client
	raw                    *kgo.Client
	in, out, letters, name string
	partitions, sent       int
}

func newKit(t *testing.T, b backend, partitions int, opts ...txntest.Opt) *kit {
	t.Helper()
	k := &kit{T: t, partitions: partitions, name: kafkatest.UniqueID(t)}
	if b.real != nil {
		kafkatest.Needs(t, kafkatest.ShareGroups)
		k.real = kafkatest.Shared(t, *b.real)
		k.opts = []kgo.Opt{kgo.SeedBrokers(k.real.Seeds()...)}
		k.in, k.out, k.letters = kafkatest.Topic(t, k.real, partitions), kafkatest.Topic(t, k.real, partitions), kafkatest.Topic(t, k.real, partitions)
	} else {
		k.in, k.out, k.letters = "in-"+k.name, "out-"+k.name, "letters-"+k.name
		k.emb = txntest.NewCluster(t, append([]txntest.Opt{
			txntest.InMemory(), txntest.NumBrokers(1), txntest.KIP1289(txntest.LocksHeld), txntest.SeedTopics(int32(partitions), k.in, k.out, k.letters),
		}, opts...)...)
		k.opts = k.emb.Opts()
	}
	k.nc = k.client()
	raw, err := kgo.NewClient(append(slices.Clip(k.opts), kgo.DefaultProduceTopic(k.in), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	t.Cleanup(raw.Close)
	k.raw = raw
	k.config("share.auto.offset.reset", "earliest")
	return k
}

func (k *kit) client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	nc, err := netclient.New(append(slices.Clip(k.opts), opts...)...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// network returns a network for a client, to inject faults.
func (k *kit) network(opts ...faultnet.Option) *faultnet.Net {
	if k.emb != nil {
		opts = append(opts, faultnet.WithDialer(k.raw.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))))
	}
	nw := faultnet.New(opts...)
	k.Cleanup(nw.Close)
	return nw
}

func (k *kit) config(name, value string) {
	k.Helper()
	if k.real != nil {
		kafkatest.NeedsGroupSetting(k, name)
	}
	require.NoError(k, shareconsumer.SetGroupConfig(k.ctx(), k.nc, k.name, map[string]string{name: value}))
}

func (k *kit) create(topic string) {
	k.Helper()
	testkit.CreateTopic(k, k.raw, topic, 1, 1, nil)
}

func (k *kit) delete(topic string) {
	k.Helper()
	_, err := kadm.NewClient(k.raw).DeleteTopic(k.ctx(), topic)
	require.NoError(k, err)
	// The controller responds before the broker has applied the deletion. Until then, writes succeed.
	k.eventually(func() bool {
		resp, err := request.Metadata(topic).RequestWith(k.ctx(), k.raw)
		return err == nil && resp.Topics[0].ErrorCode == kerr.UnknownTopicOrPartition.Code
	}, "the broker has deleted the topic")
}

func (k *kit) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	k.Cleanup(cancel)
	return ctx
}

// produce writes n records to the partitions in turn. Their values are the next numbers.
func (k *kit) produce(n int) {
	k.Helper()
	var rs []*kgo.Record
	for range n {
		rs = append(rs, &kgo.Record{Key: fmt.Append(nil, k.sent), Value: fmt.Append(nil, k.sent), Partition: int32(k.sent % k.partitions)})
		k.sent++
	}
	require.NoError(k, k.raw.ProduceSync(k.ctx(), rs...).FirstErr())
}

func (k *kit) records(topic string) []*kgo.Record {
	k.Helper()
	read := func() ([]*kgo.Record, error) { return readback.Committed(k.ctx(), k.real.Opts(), topic) }
	if k.emb != nil {
		read = func() ([]*kgo.Record, error) { return k.emb.ReadCommitted(k.ctx(), topic) }
	}
	rs, err := read()
	require.NoError(k, err)
	return rs
}

// read returns the committed values of a topic and how often each is there.
func (k *kit) read(topic string) map[string]int {
	k.Helper()
	m := make(map[string]int)
	for _, r := range k.records(topic) {
		m[string(r.Value)]++
	}
	return m
}

// once returns the numbers from..to-1 as read would, each with a prefix and there once.
func once(prefix string, from, to int) map[string]int {
	m := make(map[string]int)
	for i := from; i < to; i++ {
		m[prefix+fmt.Sprint(i)] = 1
	}
	return m
}

func (k *kit) atLeastOnce() sharesink.Config {
	k.Helper()
	return k.addClaimLog(k.baseConfig())
}

// withoutClaimLog is atLeastOnce for a sink that Kafka alone tells which records are finished.
func (k *kit) withoutClaimLog() sharesink.Config {
	cfg := k.baseConfig()
	cfg.KafkaMayDropRecords = true
	return cfg
}

func (k *kit) baseConfig() sharesink.Config {
	return sharesink.Config{
		Group: k.name, Topics: []string{k.in}, CommitInterval: 50 * time.Millisecond,
		MaxBackoff: 200 * time.Millisecond, Consumer: map[string]string{"fetch.max.wait.ms": "100"},
	}
}

func (k *kit) exactlyOnce() sharesink.Config {
	cfg := k.baseConfig()
	cfg.Mode, cfg.TransactionalIDPrefix = sharesink.ExactlyOnce, k.name
	return cfg
}

// withClaimLog is exactlyOnce as on a released broker.
func (k *kit) withClaimLog() sharesink.Config {
	k.Helper()
	return k.addClaimLog(k.exactlyOnce())
}

func (k *kit) addClaimLog(cfg sharesink.Config) sharesink.Config {
	k.Helper()
	cfg.ClaimLog = "claims-" + k.name
	require.NoError(k, shareconsumer.CreateClaimLog(k.ctx(), k.nc, cfg.ClaimLog, nil))
	return cfg
}

func (k *kit) eventually(cond func() bool, why string) {
	k.Helper()
	tick := 20 * time.Millisecond
	if k.emb != nil {
		tick = time.Second // of the bubble's clock, which waits for nothing but cond
	}
	require.Eventually(k, cond, 40*time.Second, tick, why)
}

// nothingLeft asserts that the group gets only a new record of each partition, and none of the
// others again. A leader delivers a partition's available records in offset order, so any other
// record would arrive first.
func (k *kit) nothingLeft() {
	k.Helper()
	k.produce(k.partitions)
	missing := once("", k.sent-k.partitions, k.sent)
	c, err := shareconsumer.New(k.nc, k.name, shareconsumer.Topics(k.in))
	require.NoError(k, err)
	defer c.Close(context.Background())
	for ctx := k.ctx(); len(missing) > 0; {
		b, err := c.Poll(ctx, 10)
		require.NoError(k, err, "the new records %v have not arrived", missing)
		require.Empty(k, b.Errs)
		for _, r := range b.Records {
			require.Contains(k, missing, string(r.Value), "partition %d has a record left at offset %d", r.Partition, r.Offset)
			delete(missing, string(r.Value))
			r.Ack(kgo.AckAccept)
		}
	}
	rs, err := c.FlushAcks(k.ctx())
	require.NoError(k, err)
	require.NoError(k, rs.FirstErr())
}

// redelivered asserts that another member gets n records at once, in their second delivery.
func (k *kit) redelivered(n int) {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.name, shareconsumer.Topics(k.in))
	require.NoError(k, err)
	defer c.Close(context.Background())
	got := 0
	for began := time.Now(); got < n; {
		b, err := c.Poll(k.ctx(), n)
		require.NoError(k, err)
		require.Less(k, time.Since(began), 25*time.Second, "without waiting for the locks, which last 30 s")
		for _, r := range b.Records {
			require.LessOrEqual(k, r.DeliveryCount(), int32(2), "no more than one delivery was used up")
			got++
		}
	}
}

// nothingDelivered asserts that the first record was not delivered before.
func (k *kit) nothingDelivered(opts ...shareconsumer.Opt) {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.name, append(opts, shareconsumer.Topics(k.in))...)
	require.NoError(k, err)
	defer c.Close(context.Background())
	b, err := c.Poll(k.ctx(), 1)
	require.NoError(k, err)
	require.Equal(k, int32(1), b.Records[0].DeliveryCount())
}

// running is a worker in its Run.
type running struct {
	k      *kit
	cancel context.CancelFunc
	done   chan error
}

func (k *kit) run(nc *netclient.Client, cfg sharesink.Config, newTask func() sharesink.Task) *running {
	k.Helper()
	w, err := sharesink.New(nc, cfg, newTask)
	require.NoError(k, err)
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{k: k, cancel: cancel, done: make(chan error, 1)}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.done <- w.Run(ctx)
	}()
	k.Cleanup(func() {
		cancel()
		<-ended
	})
	return r
}

// stop stops the worker and returns the error of its Run.
func (r *running) stop() error {
	r.cancel()
	return r.wait()
}

func (r *running) wait() error {
	r.k.Helper()
	select {
	case err := <-r.done:
		return err
	case <-r.k.ctx().Done():
		require.Fail(r.k, "the worker does not end")
		return nil
	}
}

// isOutput limits a fault of Produce to output, dead letters and claims. The claim log's notes have no producer ID.
func isOutput(r faultnet.Request) bool {
	req, err := r.Decode()
	if err != nil {
		return false
	}
	var batch kmsg.RecordBatch
	return batch.ReadFrom(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records) == nil && batch.ProducerID >= 0
}
