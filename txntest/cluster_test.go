package txntest_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

func TestProduceAndConsume(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(3, "t"))
	cl := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.ConsumeTopics("t"))
	require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("x")).FirstErr())
	fs := cl.PollFetches(ctxOf(t))
	require.NoError(t, fs.Err())
	require.Len(t, fs.Records(), 1)
}

func TestKgoTransactions(t *testing.T) {
	t.Parallel()
	for v := range int16(3) {
		t.Run("transaction.version "+strconv.Itoa(int(v)), func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.TransactionVersion(v))
			cl := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.TransactionalID("id"))
			for i, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
				require.NoError(t, cl.BeginTransaction())
				require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord(strconv.Itoa(i))).FirstErr())
				require.NoError(t, cl.EndTransaction(ctxOf(t), end))
			}
			rs, err := c.ReadCommitted(ctxOf(t), "t")
			require.NoError(t, err)
			require.Equal(t, []string{"0", "2"}, valuesOf(rs))
		})
	}
}

// Two members share the partitions. After a restart they continue at the committed offsets.
func TestKgoConsumerGroup(t *testing.T) {
	t.Parallel()
	const records = 100
	c := txntest.NewCluster(t, txntest.SeedTopics(4, "t"))
	p := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	write := func(from int) {
		for i := range records {
			p.Produce(ctxOf(t), kgo.StringRecord(strconv.Itoa(from+i)), nil)
		}
		require.NoError(t, p.Flush(ctxOf(t)))
	}
	seen := make(chan string, 10*records)
	run := func() (stop func()) {
		ctx, cancel := context.WithCancel(ctxOf(t))
		var members sync.WaitGroup
		for range 2 {
			cl := kgoClient(t, c, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll())
			members.Go(func() {
				defer cl.CloseAllowingRebalance()
				for ctx.Err() == nil {
					fetches := cl.PollFetches(ctx)
					fetches.EachRecord(func(r *kgo.Record) { seen <- string(r.Value) })
					fine(t, cl.CommitRecords(context.WithoutCancel(ctx), fetches.Records()...))
					cl.AllowRebalance() // what was seen is committed before another may get it
				}
			})
		}
		return func() { cancel(); members.Wait() }
	}
	got := make(map[string]int)
	collect := func(until int) {
		for len(got) < until {
			select {
			case v := <-seen:
				got[v]++
			case <-ctxOf(t).Done():
				t.Fatal("records are missing")
			}
		}
	}
	write(0)
	stop := run()
	collect(records)
	stop()
	write(records)
	stop = run()
	collect(2 * records)
	stop()
	require.Len(t, got, 2*records)
	for v, n := range got {
		if i, _ := strconv.Atoi(v); i < records {
			require.Equal(t, 1, n, "%s was committed before the restart", v)
		}
	}
}

func TestInvalidOptions(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]txntest.Opt{
		"nil":                      nil,
		"no broker":                txntest.NumBrokers(0),
		"unknown txn version":      txntest.TransactionVersion(3),
		"negative txn version":     txntest.TransactionVersion(-1),
		"unknown lock mode":        txntest.KIP1289(2),
		"nil for kfake":            txntest.KfakeOpts(nil),
		"nil TLS":                  txntest.TLS(nil),
		"unknown SASL":             txntest.Superuser("GSSAPI", "u", "p"),
		"no password":              txntest.Superuser("PLAIN", "u", ""),
		"txn version on old Kafka": txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_3_0())),
		"kfake's own":              txntest.KfakeOpts(kfake.User("NTLM", "u", "p")),
		"a port that nobody takes": txntest.KfakeOpts(kfake.Ports(-1)),
		"an old node too many":     txntest.OldNode(3),
		"an old node below 0":      txntest.OldNode(-1),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := txntest.Start(txntest.TransactionVersion(0), o)
			require.Error(t, err)
		})
	}
}

func TestListenAddrsAreOrderedByNode(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t)
	require.Len(t, c.ListenAddrs(), 3, "kfake's default")
	c = txntest.NewCluster(t, txntest.NumBrokers(5))
	require.Len(t, c.ListenAddrs(), 5)
	c = txntest.NewCluster(t, txntest.KfakeOpts(kfake.NumBrokers(2)))
	require.Len(t, c.ListenAddrs(), 2, "kfake's option counts as well")
}

// Kafka 4.1 does not support lock renewals.
func TestKIP1289NeedsRenewals(t *testing.T) {
	t.Parallel()
	_, err := txntest.Start(txntest.KIP1289(txntest.LocksExpire), txntest.KfakeOpts(kfake.MaxVersions(kversion.V4_1_0())))
	require.ErrorContains(t, err, "ShareAcknowledge v2")
}

// kfake serves them, also in versions of InitProducerId that it does not have.
func TestIdempotentProducers(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP1309())
	r := newRaw(t, c, "id")
	seen := make(map[int64]bool)
	for _, version := range []int16{0, 3, 5, 7} {
		req := wire.NewInitProducerIDRequest()
		if version > 5 {
			req.TransactionSessionTimeoutMillis = 1
		}
		resp := r.call(capped{req, version}).(*wire.InitProducerIDResponse)
		require.Zero(t, resp.ErrorCode)
		require.Equal(t, version, resp.Version)
		require.False(t, seen[resp.ProducerID])
		seen[resp.ProducerID] = true
	}
	cl := kgoClient(t, c, kgo.DefaultProduceTopic("t"))
	require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("x")).FirstErr())
}

// kfake.MaxVersions makes the cluster an older Kafka.
func TestOldKafka(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_3_0())))
	cl := kgoClient(t, c, kgo.TransactionalID("id"), kgo.DefaultProduceTopic("t"), kgo.TransactionTimeout(10*time.Second))
	for i, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord(strconv.Itoa(i))).FirstErr())
		require.NoError(t, cl.EndTransaction(ctxOf(t), end))
	}
	require.NoError(t, cl.BeginTransaction())
	require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("late")).FirstErr())
	c.Advance(10 * time.Second)
	require.Error(t, cl.EndTransaction(ctxOf(t), kgo.TryCommit))
	require.Equal(t, []string{"0", "2"}, committed(t, c))
}

func TestControlsAfterClose(t *testing.T) {
	t.Parallel()
	c, err := txntest.Start(txntest.SeedTopics(1, "t"))
	require.NoError(t, err)
	resume := c.StallMarkers()
	c.Close()
	c.Close()
	require.Error(t, c.MoveLeader("t", 0, 0))
	require.Error(t, c.MoveCoordinator("id", 0))
	require.Error(t, c.RestartNode(0))
	c.Advance(time.Hour)
	c.LoseShareState("g")
	resume()
	_, err = c.ReadCommitted(t.Context(), "t")
	require.Error(t, err)
}
