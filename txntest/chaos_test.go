package txntest_test

import (
	"context"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// chaosTime is how long TestChaos runs. The long form:
//
//	KTXN_CHAOS=30s ./test -race ./txntest -run TestChaos
func chaosTime(t *testing.T) time.Duration {
	t.Helper()
	if s := os.Getenv("KTXN_CHAOS"); s != "" {
		d, err := time.ParseDuration(s)
		require.NoError(t, err)
		return d
	}
	return 3 * time.Second
}

// fastRetries returns options of a client that retries soon.
func fastRetries() []kgo.Opt {
	return []kgo.Opt{
		kgo.MetadataMinAge(20 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }),
		kgo.RequestRetries(1000),
		kgo.AlwaysRetryEOF(), // a connection that is cut at its first request is no sign of missing SASL here
	}
}

// kgo copies records while the network breaks, leaders and coordinators move and nodes
// die. Each record is copied exactly once, and each copy is delivered to a share group
// at least once.
func TestChaos(t *testing.T) {
	const partitions = 4
	c := txntest.NewCluster(t, txntest.SeedTopics(partitions, "in", "out"),
		txntest.KIP939(), txntest.KIP1309(), txntest.KIP1289(txntest.LocksHeld), manyDeliveries())
	// Copies may be there before the share group is.
	groupConfigs(t, c.Opts(), "sharers", map[string]string{"share.auto.offset.reset": "earliest"})
	ctx, stop := context.WithTimeout(t.Context(), chaosTime(t))
	defer stop()
	whole, cancel := context.WithTimeout(t.Context(), chaosTime(t)+2*time.Minute)
	defer cancel()

	var faults, work sync.WaitGroup
	faults.Go(func() { breakThings(ctx, t, c) })

	// A producer writes numbers until the time is up.
	written := 0
	work.Go(func() {
		cl, err := kgo.NewClient(append(append(c.Opts(), fastRetries()...), kgo.DefaultProduceTopic("in"))...)
		if !fine(t, err) {
			return
		}
		defer cl.Close()
		for ; ctx.Err() == nil; written++ {
			cl.Produce(whole, kgo.StringRecord(strconv.Itoa(written)), func(_ *kgo.Record, err error) { fine(t, err) })
			if written%50 == 49 { // so fast that the copiers keep up
				fine(t, cl.Flush(whole))
				<-time.After(10 * time.Millisecond)
			}
		}
		fine(t, cl.Flush(whole))
	})

	// Two copiers, in one group, in transactions.
	copying, copied := context.WithCancel(whole)
	defer copied()
	var copiers sync.WaitGroup
	for i := range 2 {
		copiers.Go(func() { copyExactlyOnce(copying, t, c, "copier-"+strconv.Itoa(i)) })
	}

	// A share group sees the copies.
	var seen sync.Map
	var sharers sync.WaitGroup
	sharers.Go(func() {
		cl, err := kgo.NewClient(append(append(c.Opts(), fastRetries()...), kgo.ShareGroup("sharers"), kgo.ConsumeTopics("out"))...)
		if !fine(t, err) {
			return
		}
		defer cl.Close()
		for copying.Err() == nil {
			cl.PollFetches(copying).EachRecord(func(r *kgo.Record) { seen.Store(string(r.Value), true) })
		}
	})

	work.Wait()
	faults.Wait()
	require.Positive(t, written)
	all := func() []string {
		rs, err := c.ReadCommitted(whole, "out")
		require.NoError(t, err)
		return valuesOf(rs)
	}
	require.Eventually(t, func() bool { return len(all()) >= written }, time.Minute, 100*time.Millisecond, "everything is copied")
	count := make(map[string]int)
	for _, v := range all() {
		count[v]++
	}
	for i := range written {
		require.Equal(t, 1, count[strconv.Itoa(i)], "record %d", i)
	}
	require.Len(t, count, written)
	require.Eventually(t, func() bool {
		n := 0
		seen.Range(func(any, any) bool { n++; return true })
		return n == written
	}, time.Minute, 100*time.Millisecond, "the share group has seen everything")
	copied()
	copiers.Wait()
	sharers.Wait()
	t.Logf("%d records", written)
}

// fine reports an error of a goroutine.
func fine(t *testing.T, err error) bool {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
	return err == nil
}

// copyExactlyOnce is kgo's own read-process-write loop.
func copyExactlyOnce(ctx context.Context, t *testing.T, c *txntest.Cluster, id string) {
	t.Helper()
	for ctx.Err() == nil {
		s, err := kgo.NewGroupTransactSession(append(append(c.Opts(), fastRetries()...),
			kgo.TransactionalID(id), kgo.ConsumerGroup("copiers"), kgo.ConsumeTopics("in"), kgo.DefaultProduceTopic("out"),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.SessionTimeout(6*time.Second))...)
		if !fine(t, err) {
			return
		}
		copyUntilBroken(ctx, s)
		s.Close()
	}
}

// copyUntilBroken returns when the session's producer fails and must be replaced.
func copyUntilBroken(ctx context.Context, s *kgo.GroupTransactSession) {
	for ctx.Err() == nil {
		fetches := s.PollRecords(ctx, 100)
		if fetches.NumRecords() == 0 {
			continue
		}
		if s.Begin() != nil {
			return
		}
		fetches.EachRecord(func(r *kgo.Record) { s.Produce(ctx, &kgo.Record{Value: r.Value}, nil) })
		if _, err := s.End(ctx, kgo.TryCommit); err != nil {
			return
		}
	}
}

// breakThings breaks something every few milliseconds until ctx is done, and then repairs it.
func breakThings(ctx context.Context, t *testing.T, c *txntest.Cluster) {
	t.Helper()
	keys := []kmsg.Key{
		kmsg.Produce, kmsg.Fetch, kmsg.EndTxn, kmsg.InitProducerID, kmsg.TxnOffsetCommit, kmsg.AddOffsetsToTxn,
		kmsg.FindCoordinator, kmsg.Heartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge, kmsg.Metadata, kmsg.ApiVersions,
	}
	rng := testkit.Rand(t)
	var injected []*txntest.Injection
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			hits := 0
			for _, inj := range injected {
				hits += inj.Hits()
				inj.Remove()
			}
			if hits == 0 {
				t.Error("no request was affected by a fault")
			}
			t.Logf("%d faults, %d requests affected", len(injected), hits)
			return
		case <-time.After(15 * time.Millisecond):
		}
		f := txntest.Fault{
			Key: int16(keys[rng.IntN(len(keys))]), Node: int32(rng.IntN(4) - 1),
			Action: []txntest.Action{txntest.Refuse, txntest.CutBefore, txntest.CutAfter, txntest.Delay, txntest.Duplicate}[rng.IntN(5)],
			Delay:  20 * time.Millisecond,
		}
		if f.Action == txntest.Duplicate && f.Key != int16(kmsg.Produce) && f.Key != int16(kmsg.EndTxn) {
			f.Action = txntest.CutAfter // a broker sees a request twice only if the client may send it twice
		}
		inj := c.Inject(f)
		node, partition := int32(rng.IntN(3)), int32(rng.IntN(4))
		switch i % 20 {
		case 5:
			_ = c.MoveLeader([]string{"in", "out"}[i%2], partition, node)
		case 10:
			_ = c.MoveCoordinator("copier-"+strconv.Itoa(i%2), node)
		case 15:
			resume := c.StallMarkers()
			time.AfterFunc(10*time.Millisecond, resume)
		}
		if i%60 == 59 {
			fine(t, c.KillNode(node))
			time.AfterFunc(50*time.Millisecond, func() { _ = c.RestartNode(node) })
			select {
			case <-time.After(60 * time.Millisecond):
			case <-t.Context().Done():
			}
		}
		injected = append(injected, inj)
		time.AfterFunc(100*time.Millisecond, inj.Remove)
	}
}
