package txntest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func coordinatorOf(t *testing.T, c *txntest.Cluster, id string) int32 {
	t.Helper()
	found := kadm.NewClient(kgoClient(t, c)).FindTxnCoordinators(ctxOf(t), id)
	require.NoError(t, found[id].Err)
	return found[id].NodeID
}

func leaderOf(t *testing.T, c *txntest.Cluster, topic string) int32 {
	t.Helper()
	details, err := kadm.NewClient(kgoClient(t, c)).ListTopics(ctxOf(t), topic)
	require.NoError(t, err)
	require.NoError(t, details.Error())
	return details[topic].Partitions[0].Leader
}

func TestMoveCoordinator(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.KIP1309())
	r := newRaw(t, c, "id")
	from := coordinatorOf(t, c, "id")
	r.node = int(from)
	o := r.init()
	for range 3 {
		to := (from + 1) % 3
		require.NoError(t, c.MoveCoordinator("id", to))
		require.Equal(t, to, coordinatorOf(t, c, "id"))
		code, _ := r.endTxn(o, true, 5)
		require.Equal(t, kerr.NotCoordinator.Code, code)
		require.Equal(t, kerr.NotCoordinator.Code, r.tryInit().ErrorCode)
		require.Equal(t, kerr.NotCoordinator.Code, r.heartbeat(o))
		require.Equal(t, kerr.NotCoordinator.Code, r.add(o))
		require.Equal(t, kerr.NotCoordinator.Code, r.describe().ErrorCode)
		r.node = int(to)
		o = r.init(o)
		require.NoError(t, c.MoveLeader("t", 0, to))
		r.work(o, 0, "new", 4)
		require.Equal(t, "Ongoing", r.describe().State)
		require.Len(t, r.describe().Topics, 1)
		code, o = r.endTxn(o, true, 5)
		require.Zero(t, code)
		from = to
	}
	require.Len(t, committed(t, c), 3)
	require.Error(t, c.MoveCoordinator("id", 3))
	require.Error(t, c.MoveLeader("t", 0, 3))
	require.Error(t, c.MoveLeader("t", 7, 0))
}

// Previous epochs are not persisted. Retrying InitProducerId after a lost
// response succeeds, but not on another coordinator or after a restart.
func TestNewCoordinatorForgetsPreviousEpoch(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*txntest.Cluster) error{
		"moved":     func(c *txntest.Cluster) error { return c.MoveCoordinator("id", 1) },
		"restarted": func(c *txntest.Cluster) error { return c.RestartNode(0) },
		"killed":    func(c *txntest.Cluster) error { return c.KillNode(0) },
		"frozen":    func(c *txntest.Cluster) error { return c.FreezeNode(0) },
	} {
		t.Run(name, func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.NumBrokers(2), txntest.SeedTopics(1, "t"))
			require.NoError(t, c.MoveCoordinator("id", 0))
			r := newRaw(t, c, "id")
			first := r.init()
			second := r.init(first)
			require.Equal(t, second, r.init(first))
			next := newRaw(t, c, "id")
			next.node = 1
			next.describe() // discover the nodes while all of them are up
			require.NoError(t, change(c))
			if r = next; name == "restarted" {
				r = newRaw(t, c, "id")
			}
			require.Equal(t, kerr.ProducerFenced.Code, r.tryInit(first).ErrorCode)
			require.Equal(t, second.plus(1), r.init(second))
		})
	}
}

// Another node takes over.
func TestKillAndRestartNode(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	for node := range int32(3) {
		id, group := "id-"+strconv.Itoa(int(node)), "g-"+strconv.Itoa(int(node))
		require.NoError(t, c.MoveCoordinator(id, node))
		require.NoError(t, c.MoveLeader("t", 0, node))
		cl := kgoClient(t, c, kgo.TransactionalID(id), kgo.DefaultProduceTopic("t"), kgo.MetadataMinAge(10*time.Millisecond))
		write := func(value string) {
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord(value)).FirstErr())
			require.NoError(t, cl.EndTransaction(ctxOf(t), kgo.TryCommit))
		}
		write("before")
		require.NoError(t, c.KillNode(node))
		require.Error(t, c.KillNode(node))
		require.Error(t, c.MoveLeader("t", 0, node))
		write("meanwhile")
		require.NotEqual(t, node, leaderOf(t, c, "t"))
		require.NotEqual(t, node, coordinatorOf(t, c, id))

		// Groups, the controller and new topics as well.
		adm := kadm.NewClient(kgoClient(t, c, kgo.MetadataMinAge(10*time.Millisecond)))
		brokers, err := adm.ListBrokers(ctxOf(t))
		require.NoError(t, err)
		require.Len(t, brokers, 2)
		described := rawOn(t, c.Opts(), int(node+1)%3, "", "").call(kmsg.NewPtrDescribeClusterRequest()).(*kmsg.DescribeClusterResponse)
		require.Len(t, described.Brokers, 2)
		require.NotEqual(t, node, described.ControllerID)
		made, err := adm.CreateTopic(ctxOf(t), 6, -1, nil, "new-"+id)
		require.NoError(t, err)
		require.NoError(t, made.Err)
		details, err := adm.ListTopics(ctxOf(t), "new-"+id)
		require.NoError(t, err)
		details.EachPartition(func(p kadm.PartitionDetail) { require.NotEqual(t, node, p.Leader) })
		for i := range 5 {
			var offsets kadm.Offsets
			offsets.AddOffset("t", 0, int64(i), -1)
			require.NoError(t, adm.CommitAllOffsets(ctxOf(t), group+strconv.Itoa(i), offsets))
			got, err := adm.FetchOffsets(ctxOf(t), group+strconv.Itoa(i))
			require.NoError(t, err)
			require.EqualValues(t, i, got["t"][0].At)
		}

		require.NoError(t, c.RestartNode(node))
		require.Equal(t, node, coordinatorOf(t, c, id))
		require.Eventually(t, func() bool {
			brokers, err := adm.ListBrokers(ctxOf(t))
			return err == nil && len(brokers) == 3
		}, 10*time.Second, 10*time.Millisecond, "the node is listed again")
		write("after")
	}
	require.Len(t, committed(t, c), 9)
	require.Error(t, c.KillNode(3))
	require.Error(t, c.RestartNode(-1))
}

func TestReadCommittedWhileNodesAreDown(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(5), txntest.SeedTopics(1, "t"))
	for node := range int32(4) {
		require.NoError(t, c.KillNode(node))
	}
	produceTo(t, c.Opts(), "t", 0, "x")
	for range 10 {
		require.Equal(t, []string{"x"}, committed(t, c))
	}
}

// Its records are still there after the restart.
func TestKillTheOnlyNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory())
		cl := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.MetadataMinAge(10*time.Millisecond))
		require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("a")).FirstErr())
		require.NoError(t, c.KillNode(0))
		require.Error(t, cl.Ping(ctxOf(t)))
		_, err := c.ReadCommitted(brief(t), "t")
		require.Error(t, err)
		require.NoError(t, c.RestartNode(0))
		require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("b")).FirstErr())
		require.NoError(t, c.RestartNode(0)) // one that is alive
		require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("c")).FirstErr())
		require.Equal(t, []string{"a", "b", "c"}, committed(t, c))
	})
}

func brief(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// A TV2 request makes the transactional ID unusable until its coordinator is
// restarted.
func TestTV2RequestPoisonsIDOnTV0Cluster(t *testing.T) {
	t.Parallel()
	for name, poison := range map[string]func(*raw, owner) int16{
		"EndTxn":          func(r *raw, o owner) int16 { code, _ := r.endTxn(o, true, 5); return code },
		"Produce":         func(r *raw, o owner) int16 { return r.produce(o, 0, "x", 12) },
		"TxnOffsetCommit": func(r *raw, o owner) int16 { return commitOffset(r, o, 5, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			c := oneNode(t, txntest.TransactionVersion(0))
			r := newRaw(t, c, "id")
			o := r.init()
			require.Equal(t, kerr.UnsupportedVersion.Code, poison(r, o))
			code, _ := r.endTxn(o, false, 4)
			require.Equal(t, kerr.ConcurrentTransactions.Code, code)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit().ErrorCode)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.add(o))
			require.NoError(t, c.RestartNode(0))
			r = newRaw(t, c, "id") // without connections from before
			o = r.init()
			r.work(o, 0, "x", 4)
			code, _ = r.endTxn(o, true, 4)
			require.Zero(t, code)
		})
	}
}

// The failover node lists the dead node's groups.
func TestListGroupsWhileANodeIsDown(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	adm := kadm.NewClient(kgoClient(t, c))
	ctx := ctxOf(t)
	var names []string
	for _, group := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		os := make(kadm.Offsets)
		os.AddOffset("t", 0, 1, -1)
		require.NoError(t, adm.CommitAllOffsets(ctx, group, os))
		names = append(names, group)
	}
	for node := range int32(3) {
		require.NoError(t, c.KillNode(node))
		groups, err := adm.ListGroups(ctx)
		require.NoError(t, err)
		require.Equal(t, names, groups.Groups(), "while %d is down", node)
		require.NoError(t, c.RestartNode(node))
	}
}

// One node is down and has failed over to the other.
func TestGroupsOfTwoNodesInOneRequest(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	client := func() *kadm.Client {
		adm := kadm.NewClient(kgoClient(t, c, kgo.MetadataMinAge(10*time.Millisecond), kgo.RetryTimeout(5*time.Second)))
		_, err := adm.ListBrokers(ctxOf(t)) // so that it does not contact a seed that is down
		require.NoError(t, err)
		return adm
	}
	adm := client()
	var groups []string
	for i := range 12 {
		groups = append(groups, fmt.Sprint("g-", i))
		var offsets kadm.Offsets
		offsets.AddOffset("t", 0, int64(i), -1)
		require.NoError(t, adm.CommitAllOffsets(ctxOf(t), groups[i], offsets))
	}
	for _, node := range []int32{0, 1} {
		require.NoError(t, c.KillNode(node))
		adm := client()
		described, err := adm.DescribeGroups(ctxOf(t), groups...)
		require.NoError(t, err)
		require.NoError(t, described.Error())
		fetched := adm.FetchManyOffsets(ctxOf(t), groups...)
		for i, group := range groups {
			require.Equal(t, "Empty", described[group].State)
			require.NoError(t, fetched[group].Err)
			require.EqualValues(t, i, fetched[group].Fetched["t"][0].At)
		}
	}
	deleted, err := client().DeleteGroups(ctxOf(t), groups...)
	require.NoError(t, err)
	require.NoError(t, deleted.Error())
	listed, err := client().ListGroups(ctxOf(t))
	require.NoError(t, err)
	require.Empty(t, listed)
}

func TestRestartNodeWaitsForItsPort(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	addr := c.ListenAddrs()[0]
	require.NoError(t, c.KillNode(0))
	var other net.Listener
	require.Eventually(t, func() bool {
		var err error
		other, err = net.Listen("tcp", addr)
		return err == nil
	}, 10*time.Second, time.Millisecond, "the killed node frees its port")
	time.AfterFunc(200*time.Millisecond, func() { _ = other.Close() })
	require.NoError(t, c.RestartNode(0))
	require.NoError(t, kgoClient(t, c).Ping(ctxOf(t)))
}

// Otherwise the clients of a killed node could reach the cluster of a parallel test.
func TestKilledNodeKeepsItsPortFromOtherListeners(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("how ports are picked depends on the kernel: run it on Linux")
	}
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(20))
	addrs := c.ListenAddrs()
	for node := range int32(len(addrs)) {
		require.NoError(t, c.KillNode(node))
	}
	for range 3000 { // the kernel picks from about 7,000 ports
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		require.NoError(t, l.Close())
		require.NotContains(t, addrs, l.Addr().String())
	}
	require.Eventually(t, func() bool { // a child process that is being started may still hold the listener
		conn, err := net.Dial("tcp", addrs[0])
		if err == nil {
			_ = conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	}, 10*time.Second, time.Millisecond, "a killed node refuses connections")
}
