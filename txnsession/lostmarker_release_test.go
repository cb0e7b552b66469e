package txnsession_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// inRelease runs a test on three brokers that advertise a release, and lose markers whatever it is.
func inRelease(t *testing.T, release *kversion.Versions, test func(*outage)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		o := &outage{T: t}
		o.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(3), txntest.SeedTopics(2, "out"), txntest.SeedTopics(1, "in"),
			txntest.KfakeOpts(kfake.MaxVersions(release)))
		var err error
		o.admin, err = kgo.NewClient(o.cluster.Opts()...)
		require.NoError(t, err)
		t.Cleanup(o.admin.Close)
		test(o)
	})
}

func (o *outage) processWith(opts ...kgo.Opt) *netclient.Client {
	o.Helper()
	nc, err := o.cluster.NewClient(append(opts, netclient.WithHooks(o))...)
	require.NoError(o, err)
	o.Cleanup(nc.Close)
	return nc
}

func TestRepairRunsWhereTheReleaseOrTheOptionSaysSo(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		release *kversion.Versions
		opts    []kgo.Opt
		repairs bool
	}{
		"3.9":     {kversion.V3_9_0(), nil, false},
		"4.2":     {kversion.V4_2_0(), nil, false},
		"4.3":     {kversion.V4_3_0(), nil, true},
		"default": {kversion.Stable(), nil, true},
		"4.2 on":  {kversion.V4_2_0(), []kgo.Opt{netclient.RepairLostMarkers(true)}, true},
		"4.3 off": {kversion.V4_3_0(), []kgo.Opt{netclient.RepairLostMarkers(false)}, false},
	} {
		t.Run(name, func(t *testing.T) {
			inRelease(t, c.release, func(o *outage) {
				restore := o.loseMarkersAndStayOffline(o.producerOf(o.processWith(c.opts...), "g/id"), firstCommits)
				bubble.Pass(15 * time.Second)
				restore()
				bubble.Pass(time.Minute)
				require.Equal(o, c.repairs, !o.pending())
				require.Equal(o, c.repairs, o.repairs.Load() > 0)
			})
		})
	}
}

func TestUnaffectedClusterGetsNoCheck(t *testing.T) {
	inRelease(t, kversion.V3_9_0(), func(o *outage) {
		for restart := range 3 {
			p := o.producerOf(o.processWith(), "g/id")
			for range 2 {
				o.begin(p, "value", 10)
				o.commit(p)
				for node := range int32(3) {
					require.NoError(o, o.cluster.MoveLeader("out", 0, node))
				}
			}
			bubble.Pass(time.Duration(restart) * 3 * time.Second)
			idle := o.cluster.Requests(txntest.AnyKey)
			bubble.Pass(time.Minute)
			require.LessOrEqual(o, o.cluster.Requests(txntest.AnyKey)-idle, 6, "ApiVersions after the disruption, and its connection")
			kill(p)
		}
		for _, key := range []kmsg.Key{kmsg.DescribeTransactions, kmsg.DescribeProducers, kmsg.ListOffsets, kmsg.OffsetForLeaderEpoch, kmsg.OffsetFetch} {
			require.Zero(o, o.cluster.Requests(int16(key)), key.Name())
		}
	})
}

func TestRepairRunsUntilEveryBrokerHasResponded(t *testing.T) {
	inRelease(t, kversion.V3_9_0(), func(o *outage) {
		addrs, dial, reachable := o.cluster.ListenAddrs(), testkit.DialerOf(o.T, o.cluster.Opts()), make(chan struct{})
		nc := o.processWith(kgo.SeedBrokers(addrs[0]), kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			select {
			case <-reachable:
			default:
				if addr == addrs[2] {
					return nil, net.ErrClosed
				}
			}
			return dial(ctx, network, addr)
		}))
		takeovers := 0
		describesAtTakeover := func() bool {
			takeovers++
			id, before := fmt.Sprint("g/", takeovers), o.cluster.Requests(int16(kmsg.DescribeTransactions))
			require.NoError(o, o.cluster.MoveCoordinator(id, 0))
			o.producerOf(nc, id)
			return o.cluster.Requests(int16(kmsg.DescribeTransactions)) > before
		}
		require.True(o, describesAtTakeover())
		close(reachable)
		bubble.Pass(time.Minute)
		describesAtTakeover() // queries the broker again, and does not wait for it
		bubble.Pass(time.Second)
		require.False(o, describesAtTakeover())
	})
}

// The cluster stops as Kafka 4.2 with a marker unwritten, and drops that marker when it starts as 4.4.
func TestWriteDuringAnUpgradeWaitsForTheCoordinatorsRelease(t *testing.T) {
	inRelease(t, kversion.Stable(), func(o *outage) {
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(o.T, o.cluster.Opts())))
		o.Cleanup(network.Close)
		older := network.Inject(faultnet.Fault{
			Key: int16(kmsg.ApiVersions), Node: faultnet.Any, Action: faultnet.Rewrite, Times: forever,
			Edit: func(_ kmsg.Request, r kmsg.Response) {
				for i, f := range r.(*kmsg.ApiVersionsResponse).SupportedFeatures {
					r.(*kmsg.ApiVersionsResponse).SupportedFeatures[i].MaxVersion = min(f.MaxVersion, 29)
				}
			},
		})
		p := o.producerOf(o.processWith(kgo.Dialer(network.Dial)), "g/id")
		o.begin(p, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(p)
		require.NoError(o, p.Begin(o.ctx()))
		bubble.Pass(time.Second)
		require.Positive(o, older.Hits())

		network.DownAll()
		p.Produce(o.ctx(), &kgo.Record{Topic: "out", Value: []byte("second")}, nil)
		bubble.Pass(8 * time.Second)
		older.Remove()
		restore()
		network.UpAll()
		require.NoError(o, p.Flush(o.ctx()))
		o.abort(p)
		bubble.Pass(time.Minute)
		o.requireSettled(10, "first")
	})
}
