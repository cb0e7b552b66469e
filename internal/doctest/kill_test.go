package doctest_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// cut breaks the connection of every request that has the key.
func (e *env) cut(key kmsg.Key, action txntest.Action) *txntest.Injection {
	return e.cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: action, Times: -1})
}

// killAt runs a service until it is stuck at the fault, and then kills it:
// its network is gone before its context is done, so no cleanup reaches a broker.
func (e *env) killAt(fault *txntest.Injection, run service) {
	defer fault.Remove()
	network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(e.t, e.cluster.Opts())))
	defer network.Close()
	nc, err := e.cluster.NewClient(kgo.Dialer(network.Dial))
	require.NoError(e.t, err)
	defer nc.Close()
	time.AfterFunc(5*time.Second, network.DownAll)
	require.NoError(e.t, run(e.timeout(6*time.Second), nc))
	require.Positive(e.t, fault.Hits())
}

func shareWorker(ctx context.Context, nc *netclient.Client) error {
	return runWorker(ctx, nc, "biller-0", billOrder)
}

func TestShareWorkerSurvivesAKill(t *testing.T) {
	for name, c := range map[string]struct {
		action    txntest.Action
		committed []string // at the kill
		successor string
	}{
		"before the commit":             {txntest.CutBefore, nil, "biller-0"},
		"before the commit, another ID": {txntest.CutBefore, nil, "biller-1"},
		"after the commit":              {txntest.CutAfter, []string{"tea"}, "biller-0"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea", "")
				e.killAt(e.cut(kmsg.EndTxn, c.action), shareWorker)
				e.requireCommitted("bills", c.committed...)
				e.write("cake")
				require.NoError(t, runWorker(e.timeout(2*time.Minute), e.nc, c.successor, billOrder))
				e.requireCommitted("bills", "tea", "cake")
				e.requireCommitted("bad-orders", "")
			})
		})
	}
}

func TestShareWorkerSurvivesAnOutage(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.CreateTopics, kmsg.InitProducerID, kmsg.ShareFetch, kmsg.Produce, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea", "cake")
				outage.Brokers(t, e.cluster, key, outage.PastRetries)
				require.NoError(t, shareWorker(e.timeout(outage.PastRetries+time.Minute), e.nc))
				e.requireCommitted("bills", "tea", "cake")
			})
		})
	}
}

func TestShareWorkerSurvivesAnOutageWhileItHoldsOrders(t *testing.T) {
	for _, work := range []time.Duration{0, time.Minute} { // slow work loses its locks before Begin
		t.Run(work.String(), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea", "cake")
				beginOutage := sync.OnceFunc(func() {
					all := e.cut(kmsg.Key(txntest.AnyKey), txntest.CutBefore)
					time.AfterFunc(outage.PastRetries, all.Remove)
					time.Sleep(work)
				})
				bill := func(r *shareconsumer.Record) (*kgo.Record, error) {
					beginOutage()
					return billOrder(r)
				}
				require.NoError(t, runWorker(e.timeout(outage.PastRetries+time.Minute), e.nc, "biller-0", bill))
				e.requireCommitted("bills", "tea", "cake")
			})
		})
	}
}

func TestShareWorkerStopsWhenFenced(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		err := runWorker(e.timeout(time.Minute), e.nc, "biller-0", func(r *shareconsumer.Record) (*kgo.Record, error) {
			e.initialized("biller-0")
			return billOrder(r)
		})
		require.True(t, txnsession.IsFenced(err), "%v", err)
	})
}

func TestShareWorkerCreatesOnlyMissingTopics(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		_, err := kadm.NewClient(e.nc.KgoClient()).DeleteTopic(t.Context(), "bills")
		require.NoError(t, err)
		require.NoError(t, createTopics(t.Context(), e.nc))
		e.write("tea")
		require.NoError(t, shareWorker(e.timeout(10*time.Second), e.nc))
		e.requireCommitted("bills", "tea")
	})
}

// batchTable is the store of docs/recipes/writer-and-committer.md. A batch's one record is its ID.
type batchTable struct {
	mu      sync.Mutex
	due     []string
	pending map[txnsession.PreparedTxn]string
	saveErr error // what Save returns although it has saved
}

var sixBatches = []string{"a", "b", "c", "d", "e", "f"} // more than the pool has sessions

func newBatchTable() *batchTable {
	return &batchTable{due: slices.Clone(sixBatches), pending: make(map[txnsession.PreparedTxn]string)}
}

func (b *batchTable) Save(_ context.Context, batchID string, txn txnsession.PreparedTxn) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.due = slices.DeleteFunc(b.due, func(id string) bool { return id == batchID })
	b.pending[txn] = batchID
	return b.saveErr
}

func (b *batchTable) Pending(context.Context) ([]txnsession.PreparedTxn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.pending)), nil
}

func (b *batchTable) Finish(_ context.Context, txn txnsession.PreparedTxn, committed bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if id, ok := b.pending[txn]; ok && !committed {
		b.due = append(b.due, id)
	}
	delete(b.pending, txn)
	return nil
}

func (b *batchTable) next(ctx context.Context) (string, []*kgo.Record, error) {
	for ctx.Err() == nil {
		b.mu.Lock()
		due := slices.Clone(b.due)
		b.mu.Unlock()
		if len(due) > 0 {
			return due[0], []*kgo.Record{{Topic: "orders", Value: []byte(due[0])}}, nil
		}
		backOff(ctx)
	}
	return "", nil, ctx.Err()
}

func (b *batchTable) writeAndCommit(ctx context.Context, nc *netclient.Client) error {
	var committer sync.WaitGroup
	defer committer.Wait()
	committer.Go(func() { runCommitter(ctx, nc, b) })
	return runWriter(ctx, nc, b, "writer", b.next)
}

func TestWriterAndCommitterCommitEachBatchOnce(t *testing.T) {
	kill := func(key kmsg.Key, action txntest.Action) func(*env, *batchTable) {
		return func(e *env, db *batchTable) { e.killAt(e.cut(key, action), db.writeAndCommit) }
	}
	down := func(key kmsg.Key, d time.Duration) func(*env, *batchTable) {
		return func(e *env, _ *batchTable) { outage.Brokers(e.t, e.cluster, key, d) }
	}
	downPastTimeout := func(e *env, _ *batchTable) {
		outage.Brokers(e.t, e.cluster, kmsg.EndTxn, 20*time.Second)
		time.AfterFunc(10*time.Second, func() { e.cluster.Advance(11 * time.Minute) })
	}
	for name, disturb := range map[string]func(*env, *batchTable){
		"killed before Save":       kill(kmsg.Produce, txntest.CutAfter),
		"killed before the commit": kill(kmsg.EndTxn, txntest.CutBefore),
		"killed before Finish":     kill(kmsg.EndTxn, txntest.CutAfter),
		"outage at the start":      down(kmsg.InitProducerID, outage.PastTimeouts),
		"outage in Prepare":        down(kmsg.Produce, outage.PastRetries),
		"outage in the commit":     down(kmsg.EndTxn, outage.PastTimeouts),
		"outage past the timeout":  downPastTimeout,
		"Save loses its response":  func(_ *env, db *batchTable) { db.saveErr = errDown },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				db := newBatchTable()
				disturb(e, db)
				require.NoError(t, db.writeAndCommit(e.timeout(outage.PastRetries+time.Minute), e.nc))
				e.requireCommitted("orders", sixBatches...)
				require.Empty(t, db.pending)
			})
		})
	}
}
