package consumergroup

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const moment = 5 * time.Second // enough to join the group and to commit

// worker is a running process with a network of its own.
type worker struct {
	network *faultnet.Net
	calls   atomic.Int32
	cancel  context.CancelFunc
	done    chan struct{}
	err     error // of Run
}

func start(t *testing.T, network *faultnet.Net, connection []kgo.Opt, id string, bill BillFunc) *worker {
	ctx, cancel := context.WithCancel(t.Context())
	w := &worker{network: network, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		w.err = Run(ctx, append(connection, kgo.Dialer(network.Dial)), id, func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			w.calls.Add(1)
			return bill(ctx, r)
		})
	}()
	t.Cleanup(func() { <-w.done })
	return w
}

func (w *worker) stop() error {
	w.cancel()
	<-w.done
	return w.err
}

// kill ends the worker so that no cleanup reaches a broker.
func (w *worker) kill() {
	w.network.DownAll()
	w.cancel()
}

type env struct {
	*recipetest.Env
	t      *testing.T
	orders []string
}

func withEnv(t *testing.T, test func(*testing.T, *env)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &env{t: t, Env: recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1),
			txntest.SeedTopics(4, "orders"), txntest.SeedTopics(1, "bills", "bad-orders"))})
	})
}

func (e *env) start(id string, bill BillFunc) *worker {
	return start(e.t, e.Network(), e.Opts(), id, bill)
}

// order writes n orders with eight keys, which reach all partitions.
func (e *env) order(n int) {
	for range n {
		value := strconv.Itoa(len(e.orders))
		e.Write("orders", strconv.Itoa(len(e.orders)%8), value)
		e.orders = append(e.orders, value)
	}
}

func (e *env) requireOneBillEach() {
	e.t.Helper()
	requireOneBillEach(e.t, e.orders, e.Records("bills"))
}

func requireOneBillEach(t *testing.T, orders []string, bills []*kgo.Record) {
	t.Helper()
	var values []string
	last := make(map[string]int)
	for _, r := range bills {
		values = append(values, string(r.Value))
	}
	require.ElementsMatch(t, orders, values)
	for _, r := range bills {
		n, err := strconv.Atoi(string(r.Value))
		require.NoError(t, err)
		require.GreaterOrEqual(t, n, last[string(r.Key)], "the order of key %s", r.Key)
		last[string(r.Key)] = n
	}
}

func (e *env) inject(key kmsg.Key, f txntest.Fault) *txntest.Injection {
	f.Key, f.Node = int16(key), txntest.AnyNode
	injection := e.Inject(f)
	e.t.Cleanup(func() { assert.Positive(e.t, injection.Hits()) })
	return injection
}

// slowOnce is Bill with a first call that takes d.
func slowOnce(d time.Duration) BillFunc {
	var once sync.Once
	return func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
		once.Do(func() { <-time.After(d) })
		return Bill(ctx, r)
	}
}

func TestRebalancesRepeatNoWork(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		slow := func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			<-time.After(900 * time.Millisecond) // so that rebalances begin during batches
			return Bill(ctx, r)
		}
		var workers []*worker
		for i := range 4 {
			e.order(8)
			workers = append(workers, e.start(fmt.Sprint("biller-", i), slow))
			<-time.After(moment)
			e.order(8)
			if i >= 2 {
				require.NoError(t, workers[i-2].stop())
			}
			<-time.After(3 * moment)
		}
		<-time.After(2 * moment)
		e.requireOneBillEach()
		calls := 0
		for _, w := range workers {
			require.Positive(t, w.calls.Load())
			calls += int(w.calls.Load())
		}
		require.Len(t, e.orders, calls)
	})
}

func TestFailedCommitIsRedoneOnce(t *testing.T) {
	for name, c := range map[string]struct {
		key  kmsg.Key
		code *kerr.Error
	}{
		"a bill is rejected":       {kmsg.Produce, kerr.InvalidRecord},
		"the offsets are rejected": {kmsg.TxnOffsetCommit, kerr.IllegalGeneration},
		"the commit is rejected":   {kmsg.EndTxn, kerr.TransactionAbortable},
		"the session fails":        {kmsg.EndTxn, kerr.InvalidRequest},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(t *testing.T, e *env) {
				e.order(8)
				e.inject(c.key, txntest.Fault{Action: txntest.Answer, Code: c.code.Code})
				w := e.start("biller-0", Bill)
				<-time.After(2 * moment)
				e.order(8)
				<-time.After(moment)
				require.NoError(t, w.stop())
				e.requireOneBillEach()
				require.Greater(t, int(w.calls.Load()), len(e.orders))
				if c.key == kmsg.EndTxn {
					all, err := readback.All(t.Context(), e.Opts(), "bills")
					require.NoError(t, err)
					require.Greater(t, len(all), len(e.orders), "what a consumer without read_committed sees")
				}
			})
		})
	}
}

func TestFailingBillIsRetriedAndABadOrderIsDeadLettered(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.Write("orders", "0", "")
		e.order(8)
		backAt := time.Now().Add(outage.PastTimeouts)
		e.start("biller-0", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			if string(r.Value) == "5" && time.Now().Before(backAt) {
				return nil, errors.New("connection refused")
			}
			return Bill(ctx, r)
		})
		<-time.After(outage.PastTimeouts + moment)
		e.requireOneBillEach()
		require.Equal(t, []string{""}, e.Values("bad-orders"))
	})
}

func TestAbortedOrderIsNotBilled(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		shop := e.Client(kgo.TransactionalID("shop"))
		require.NoError(t, shop.BeginTransaction())
		require.NoError(t, shop.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("aborted")}).FirstErr())
		require.NoError(t, shop.EndTransaction(t.Context(), kgo.TryAbort))
		e.order(8)
		e.start("biller-0", Bill)
		<-time.After(moment)
		e.requireOneBillEach()
	})
}

func TestLostCommitResponseRepeatsNoWork(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(8)
		e.inject(kmsg.EndTxn, txntest.Fault{Action: txntest.CutAfter, Times: 3})
		w := e.start("biller-0", Bill)
		<-time.After(2 * moment)
		e.requireOneBillEach()
		require.EqualValues(t, 8, w.calls.Load())
	})
}

func TestSuccessorOfAWorkerThatEndsInACommitBillsOnce(t *testing.T) {
	for _, action := range []txntest.Action{txntest.CutBefore, txntest.CutAfter} {
		for name, c := range map[string]struct {
			isKilled  bool
			successor string
		}{"stopped": {false, "biller-0"}, "killed": {true, "biller-0"}, "killed, another ID": {true, "biller-1"}} {
			t.Run(fmt.Sprint(name, ", committed=", action == txntest.CutAfter), func(t *testing.T) {
				withEnv(t, func(t *testing.T, e *env) {
					e.order(8)
					cut := e.inject(kmsg.EndTxn, txntest.Fault{Action: action, Times: -1})
					w := e.start("biller-0", Bill)
					<-time.After(moment)
					if c.isKilled {
						w.kill()
					} else {
						require.NoError(t, w.stop()) // with an unknown outcome
					}
					cut.Remove()
					e.order(8)
					e.start(c.successor, Bill)
					<-time.After(4 * moment)
					if c.successor != "biller-0" && action == txntest.CutBefore {
						require.Empty(t, e.Records("bills"), "the open transaction blocks readers until it times out")
						<-time.After(time.Minute)
					}
					e.requireOneBillEach()
				})
			})
		}
	}
}

func TestZombieCommitsNothingAndRejoins(t *testing.T) {
	for name, isCutOff := range map[string]bool{"misses a rebalance": false, "misses its heartbeats": true} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(t *testing.T, e *env) {
				e.order(8)
				zombie := e.start("biller-0", slowOnce(90*time.Second))
				<-time.After(moment)
				if isCutOff {
					zombie.network.DownAll()
				}
				other := e.start("biller-1", Bill)
				<-time.After(outage.PastTimeouts)
				e.requireOneBillEach()
				zombie.network.UpAll()
				<-time.After(30 * time.Second)
				require.Positive(t, zombie.calls.Load())
				e.requireOneBillEach()

				require.NoError(t, other.stop())
				e.order(8)
				<-time.After(2 * moment)
				require.NoError(t, zombie.stop())
				e.requireOneBillEach()
			})
		})
	}
}

func TestWorkerStopsWhenItsIDIsTakenOver(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(8)
		old := e.start("biller-0", slowOnce(2*moment))
		<-time.After(moment)
		successor := e.start("biller-0", Bill)
		<-time.After(4 * moment)
		err := old.stop()
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, successor.stop())
		e.requireOneBillEach()
	})
}

func TestBrokerOutageBillsEachOrderOnce(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			withEnv(t, func(t *testing.T, e *env) {
				e.order(8)
				outage.Brokers(t, e.Cluster, key, outage.PastTimeouts)
				w := e.start("biller-0", Bill)
				<-time.After(outage.PastTimeouts + 6*moment)
				e.order(8)
				<-time.After(moment)
				require.NoError(t, w.stop())
				e.requireOneBillEach()
			})
		})
	}
}

func TestShutdownCommitsTheCurrentBatchAndLeavesTheGroup(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(1)
		w := e.start("biller-0", slowOnce(2*moment))
		<-time.After(moment)
		require.NoError(t, w.stop())
		e.requireOneBillEach()
		e.order(8)
		e.start("biller-1", Bill)
		<-time.After(moment) // less than the session timeout
		e.requireOneBillEach()
	})
}

func TestShutdownDuringAnOutageEndsWithin25Seconds(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(1)
		w := e.start("biller-0", slowOnce(2*moment))
		<-time.After(moment)
		w.network.DownAll()
		began := time.Now()
		require.NoError(t, w.stop())
		require.Less(t, time.Since(began), 25*time.Second)
	})
}

// docs/recipes/consumer-group.md advises returning a dead letter for such an order.
func TestOrderThatAlwaysFailsBlocksItsBatchWithoutADeadLetter(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.Write("orders", "0", "", "tea")
		w := e.start("biller-0", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 {
				return nil, errors.New("the order is empty")
			}
			return Bill(ctx, r)
		})
		<-time.After(4 * moment)
		require.NoError(t, w.stop())
		require.Greater(t, int(w.calls.Load()), 5)
		require.Empty(t, e.Records("bills"))

		e.start("biller-0", Bill)
		require.Equal(t, []string{"tea"}, e.Await("bills", 1))
	})
}
