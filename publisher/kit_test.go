package publisher_test

import (
	"context"
	"crypto/rand"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

const (
	prefix     = "pub"
	partitions = 4
	sick       = 3 // the partition that tests take offline
)

// kit is an embedded cluster in a bubble of testing/synctest, with the topics "t" and "other".
type kit struct {
	*testkit.Kit

	cluster *txntest.Cluster
	nc      *netclient.Client
	log     testkit.Log
	unblock chan struct{} // ends the wait of the records with the value "block"
}

func inBubble(t *testing.T, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	bubble.WithKit(t, func(base *testkit.Kit, cluster *txntest.Cluster) {
		k := &kit{Kit: base, cluster: cluster}
		k.NewNet(faultnet.WithoutLog())
		k.nc = k.Client(kgo.WithLogger(&k.log), kgo.WithHooks(k))
		test(k)
	}, append(opts, txntest.SeedTopics(partitions, "t", "other"))...)
}

// inBothVersions runs a test under transaction versions 0 and 2.
func inBothVersions(t *testing.T, test func(*kit)) {
	t.Helper()
	t.Run("TV0", func(t *testing.T) { inBubble(t, test, txntest.TransactionVersion(0)) })
	t.Run("TV2", func(t *testing.T) { inBubble(t, test) })
}

// OnProduceRecordBuffered lets a record's value block its attempt, or make it panic.
func (k *kit) OnProduceRecordBuffered(r *kgo.Record) {
	switch string(r.Value) {
	case "block":
		<-k.unblock
	case "panic":
		panic("the hook")
	}
}

// publisher returns a publisher with a manual partitioner, which has already committed a record to "other".
func (k *kit) publisher(opts ...kgo.ProducerOpt) *publisher.Publisher {
	k.Helper()
	return k.publisherWith(publisher.ProducerOpts(opts...))
}

// publisherWith is publisher for any option.
func (k *kit) publisherWith(opt publisher.Opt) *publisher.Publisher {
	k.Helper()
	manual := publisher.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	pub, err := publisher.New(k.nc, prefix, manual, opt)
	require.NoError(k, err)
	k.Cleanup(func() { _ = pub.Close(context.Background()) }) // some tests leave the cluster unreachable
	require.NoError(k, pub.Initialize(k.Ctx()))
	require.NoError(k, pub.Publish(k.Ctx(), &kgo.Record{Topic: "other"}))
	k.cacheMetadata("t")
	return pub
}

// openPublisher returns an initialized publisher with the prefix checkout-a.
func openPublisher(e *bubble.Env, opts ...publisher.Opt) *publisher.Publisher {
	pub, err := publisher.New(e.Client, "checkout-a", opts...)
	require.NoError(e.T, err)
	e.T.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has left a commit unresolved
	require.NoError(e.T, pub.Initialize(e.T.Context()))
	return pub
}

// cacheMetadata lets the calls for a topic join the queue immediately.
func (k *kit) cacheMetadata(topic string) {
	k.Helper()
	_, err := door.Of(k.nc).Topic(k.Ctx(), topic)
	require.NoError(k, err)
}

func record(partition int32, value string) *kgo.Record {
	return &kgo.Record{Topic: "t", Partition: partition, Value: []byte(value)}
}

// result is how a call of Publish has ended.
type result struct {
	err      error
	panicked any
	took     time.Duration
}

// start calls Publish in another goroutine, and returns when that call waits or has ended.
func start(ctx context.Context, pub *publisher.Publisher, records ...*kgo.Record) <-chan result {
	ended := make(chan result, 1)
	go func() {
		var r result
		began := time.Now()
		defer func() {
			r.panicked = recover()
			r.took = time.Since(began)
			ended <- r
		}()
		r.err = pub.Publish(ctx, records...)
	}()
	synctest.Wait()
	return ended
}

// inOneGroup keeps four transactions running while startCalls runs, so that its calls share the next one.
func (k *kit) inOneGroup(pub *publisher.Publisher, startCalls func()) {
	k.Helper()
	k.unblock = make(chan struct{})
	var blockers [4]<-chan result
	for i := range blockers {
		blockers[i] = start(k.Ctx(), pub, &kgo.Record{Topic: "other", Value: []byte("block")})
	}
	startCalls()
	close(k.unblock)
	k.requireSuccess(blockers[:]...)
}

// startMany starts n calls for a partition, with the values "0", "1" and so on.
func (k *kit) startMany(pub *publisher.Publisher, partition int32, n int) (calls []<-chan result, values []string) {
	for i := range n {
		values = append(values, strconv.Itoa(i))
		calls = append(calls, start(k.Within(time.Hour), pub, record(partition, values[i])))
	}
	return calls, values
}

// requireSuccess waits for calls, and returns the longest time that one of them took.
func (k *kit) requireSuccess(calls ...<-chan result) (longest time.Duration) {
	k.Helper()
	for _, call := range calls {
		r := <-call
		require.NoError(k, r.err)
		require.Nil(k, r.panicked)
		longest = max(longest, r.took)
	}
	return longest
}

// requireCommitted requires that the topic "t" has exactly these committed values, and no open transaction.
func (k *kit) requireCommitted(values ...string) {
	k.Helper()
	synctest.Wait() // the pool aborts a failed attempt in the background, and consumers cannot read past it until then
	require.ElementsMatch(k, values, testkit.Values(k.Committed()))
}

func requireNotCommitted(tb testing.TB, err, cause error) {
	tb.Helper()
	require.ErrorIs(tb, err, cause)
	require.True(tb, txnsession.IsNotCommitted(err), "%v", err)
	require.False(tb, txnsession.IsOutcomeUnknown(err), "%v", err)
}

// delay holds the response to every request of a kind for d, or until Remove if d is 0.
func (k *kit) delay(key kmsg.Key, d time.Duration) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: d})
}

func (k *kit) takeSickPartitionOffline() (restore func()) {
	k.Helper()
	restore, err := k.cluster.TakeOffline("t", sick)
	require.NoError(k, err)
	return restore
}

// rejectedRecord creates a topic, and returns a record that only the broker knows to be too large for it.
func rejectedRecord(k *testkit.Kit) *kgo.Record {
	k.Helper()
	r := &kgo.Record{Topic: k.Topic + "-small", Value: make([]byte, 2000)}
	_, _ = rand.Read(r.Value) // so that compression does not help; Read never fails
	testkit.CreateTopic(k, k.Kgo(), r.Topic, 1, -1, map[string]*string{"max.message.bytes": new("1000")})
	return r
}
