package txntest_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// shareBackend is a cluster with a topic and a share group. All backends must
// return the same responses.
type shareBackend struct {
	t    *testing.T
	opts []kgo.Opt
	node int
	// expire waits until the locks of a group with lapsing have expired.
	expire func()

	topic, group string
}

// lapsing configures a group for expire. The locks must last longer than the requests
// of a test, on a slow machine too.
var lapsing = map[string]string{"share.record.lock.duration.ms": fmt.Sprint(lockTime.Milliseconds())}

const lockTime = 5 * time.Second

var shareBackends = []struct {
	name string
	make func(*testing.T) *shareBackend
}{
	{"embedded", func(t *testing.T) *shareBackend {
		t.Helper()
		c := txntest.NewCluster(t, txntest.NumBrokers(1))
		return &shareBackend{t: t, opts: c.Opts(), node: 0, expire: func() { c.Advance(lockTime) }}
	}},
	{"Kafka 4.4.0", func(t *testing.T) *shareBackend {
		t.Helper()
		kafkatest.Needs(t, kafkatest.ModeledByTxntest)
		k := kafkatest.Shared(t, kafkatest.Latest())
		return &shareBackend{t: t, opts: k.Opts(), node: 1, expire: func() {
			timer := time.NewTimer(lockTime + lockTime/2)
			defer timer.Stop()
			<-timer.C
		}}
	}},
}

func (be *shareBackend) sharer() *sharer {
	be.t.Helper()
	return shareOn(be.t, be.opts, be.node, be.group, be.topic)
}

func (be *shareBackend) produce(values ...string) {
	be.t.Helper()
	produceTo(be.t, be.opts, be.topic, 0, values...)
}

// onShareBackends runs a test on each backend.
func onShareBackends(t *testing.T, configs map[string]string, run func(*testing.T, *shareBackend)) {
	t.Helper()
	for _, backend := range shareBackends {
		t.Run(backend.name, func(t *testing.T) {
			be := backend.make(t)
			be.topic = fmt.Sprintf("share-%d-%d", time.Now().UnixNano(), unique.Add(1))
			be.group = be.topic
			all := map[string]string{
				"share.auto.offset.reset":       "earliest",
				"share.record.lock.duration.ms": "60000",
			}
			maps.Copy(all, configs)
			groupConfigs(t, be.opts, be.group, all)
			createTopic(t, be.opts, be.topic) // A broker that knows the topic also knows the configs, which are older.
			run(t, be)
		})
	}
}

func TestShareReadCommitted(t *testing.T) {
	t.Parallel()
	onShareBackends(t, map[string]string{"share.isolation.level": "read_committed"}, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		r := rawOn(t, be.opts, be.node, be.topic, be.topic)
		o := r.init()
		r.work(o, 0, "x", 5)
		a.fetchesNothing()
		code, next := r.endTxnUntilDone(o, true, 5)
		require.Zero(t, code)
		require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}}, split(a.await()), "the marker is among what is acquired")
		require.Zero(t, a.ack(one(0, accept), one(1, gap)))

		r.work(next, 0, "y", 5)
		code, _ = r.endTxnUntilDone(next, false, 5)
		require.Zero(t, code)
		be.produce("z")
		require.Eventually(t, func() bool {
			for _, g := range split(a.fetch()) {
				require.Zero(t, a.ack(one(g.first, map[bool]int8{true: accept, false: gap}[g.first == 4])))
				require.NotEqualValues(t, 2, g.first, "aborted")
				if g.first == 4 {
					return true
				}
			}
			return false
		}, 20*time.Second, time.Millisecond, "what comes behind the aborted is not seen")
	})
}

func TestShareMaxRecords(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a, b := be.sharer(), be.sharer()
		be.produce("0", "1", "2")
		strict := func(req *kmsg.ShareFetchRequest) { req.MaxRecords, req.ShareAcquireMode = 2, 1 }
		require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}}, split(a.await(strict)))
		require.Equal(t, []got{{0, 2, 2, 1}}, split(b.await(strict)))
	})
}

func TestShareForgottenPartitions(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		require.Empty(t, a.fetch())
		be.produce("0")
		require.Empty(t, a.fetch(func(req *kmsg.ShareFetchRequest) {
			forget := kmsg.NewShareFetchRequestForgottenTopicsData()
			forget.TopicID, forget.Partitions = a.id, []int32{0}
			req.Topics, req.ForgottenTopicsData = nil, append(req.ForgottenTopicsData, forget)
		}))
		require.Equal(t, []got{{0, 0, 0, 1}}, a.await(), "named again, it is back")
	})
}

func TestShareDeliveryLimit(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		for n := int16(1); n <= 5; n++ {
			require.Equal(t, []got{{0, 0, 0, n}}, a.await())
			require.Zero(t, a.ack(one(0, release)))
		}
		a.fetchesNothing()
		be.produce("1")
		require.Equal(t, []got{{0, 1, 1, 1}}, a.await(), "a further delivery of offset 0 would come first")
	})
}

func TestShareDeliveryLimitOfTheGroup(t *testing.T) {
	t.Parallel()
	configs := maps.Clone(lapsing)
	configs["share.delivery.count.limit"] = "2"
	onShareBackends(t, configs, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0", "1")
		require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}}, split(a.await()))
		require.Zero(t, a.ack(ack{0, 1, []int8{release}}))
		require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}}, split(a.await()))
		require.Zero(t, a.ack(one(0, release)))
		be.expire() // takes 1 with it
		be.produce("2")
		require.Equal(t, []got{{0, 2, 2, 1}}, a.await())
	})
}

// The group's limit counts, also where it is above the brokers'.
func TestShareDeliveryLimitAboveTheBrokers(t *testing.T) {
	t.Parallel()
	configs := maps.Clone(lapsing)
	configs["share.delivery.count.limit"] = "7"
	onShareBackends(t, configs, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		for n := int16(1); n <= 7; n++ {
			require.Equal(t, []got{{0, 0, 0, n}}, a.await())
			if n == 6 {
				be.expire()
				continue
			}
			require.Zero(t, a.ack(one(0, release)))
		}
		a.fetchesNothing()
		be.produce("1")
		require.Equal(t, []got{{0, 1, 1, 1}}, a.await(), "a further delivery of offset 0 would come first")
	})
}

// A broker of 4.1 has the first version of acknowledgements only.
func TestShareGroupOfKafka41(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KfakeOpts(kfake.MaxVersions(kversion.V4_1_0())))
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
	a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	produceTo(t, c.Opts(), "t", 0, "0", "1")
	require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}}, split(a.fetch()))
	require.Zero(t, a.ack(one(0, accept)))
	c.Advance(time.Minute)
	require.Equal(t, []got{{0, 1, 1, 2}}, b.fetch())
}
