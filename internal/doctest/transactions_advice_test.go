package doctest_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// besideItsOmission runs test once with a piece of advice followed, and once without.
func besideItsOmission(t *testing.T, test func(t *testing.T, e *env, isFollowed bool), opts ...txntest.Opt) {
	for name, isFollowed := range map[string]bool{"followed": true, "ignored": false} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) { test(t, e, isFollowed) }, opts...)
		})
	}
}

// ifFollowed returns the value for the run with the advice, or for the one without.
func ifFollowed[T any](isFollowed bool, with, without T) T {
	if isFollowed {
		return with
	}
	return without
}

// requireOrders checks the committed values of "orders" and their order. Spaces separate the values.
func (e *env) requireOrders(want string) {
	e.t.Helper()
	records, err := e.cluster.ReadCommitted(e.t.Context(), "orders")
	require.NoError(e.t, err)
	var got []string
	for _, r := range records {
		got = append(got, string(r.Value))
	}
	require.Equal(e.t, want, strings.Join(got, " "))
}

func orderRecord(value string) *kgo.Record { return &kgo.Record{Topic: "orders", Value: []byte(value)} }

func TestRunningInstancesNeedTheirOwnIDs(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		first := e.initialized("orders-0")
		e.begin(first, "tea")
		e.initialized(ifFollowed(isFollowed, "orders-1", "orders-0"))
		require.Equal(t, !isFollowed, txnsession.IsFenced(first.Commit(t.Context())))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

// killPoolInItsCommit leaves a transaction of the prefix "shop-a" open, and a committed record behind it.
func (e *env) killPoolInItsCommit(opts ...txnsession.Opt) {
	e.killAt(e.cut(kmsg.EndTxn, txntest.CutBefore), func(ctx context.Context, nc *netclient.Client) error {
		pool, err := txnsession.NewPool(nc, "shop-a", 8, opts...)
		require.NoError(e.t, err)
		defer pool.Close(ctx)
		require.NoError(e.t, pool.Initialize(ctx))
		require.Error(e.t, placeOrder(ctx, pool, orderRecord("killed"), &kgo.Record{Topic: "payments"}))
		return nil
	})
	e.write("behind")
}

func TestRestartWithTheSamePrefixUnblocksConsumers(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.killPoolInItsCommit()
		pool, err := startPool(t.Context(), e.nc, ifFollowed(isFollowed, "a", "b"))
		require.NoError(t, err)
		defer pool.Close(t.Context())
		e.requireOrders(ifFollowed(isFollowed, "behind", ""))
	})
}

func TestShortTimeoutUnblocksConsumersOfAPoolThatNeverRestarts(t *testing.T) {
	besideItsOmission(t, func(_ *testing.T, e *env, isFollowed bool) {
		e.killPoolInItsCommit(ifFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(10 * time.Second)}, nil)...)
		e.cluster.Advance(10 * time.Second)
		e.requireOrders(ifFollowed(isFollowed, "behind", ""))
	})
}

func TestTimeoutAboveTheSlowestTransactionLetsItCommit(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0", ifFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(3 * time.Minute)}, nil)...)
		e.begin(session, "tea")
		e.cluster.Advance(2 * time.Minute)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(session.Commit(t.Context())))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestOnlyAPoolOutlivesTheExpiryOfItsIDs(t *testing.T) {
	expiry := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"}))
	withCluster(t, func(t *testing.T, e *env) {
		session, orders, err := setUp(t.Context(), e.nc)
		require.NoError(t, err)
		defer session.Close(t.Context())
		defer orders.Close(t.Context())
		pool, err := txnsession.NewPool(e.nc, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))

		time.Sleep(45 * time.Second) // the bubble's clock
		err = writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("plain")})
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		err = session.Abort(t.Context()) // on real Kafka, the write's error is already fatal
		require.True(t, txnsession.IsFatal(err), "%v", err)
		require.NoError(t, placeOrder(t.Context(), pool, orderRecord("pooled"), &kgo.Record{Topic: "payments"}))
		e.requireOrders("pooled")
	}, expiry)
}

func TestRecordOutsideBeginAndCommitIsDroppedWithoutAnError(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session, orders, err := setUp(t.Context(), e.nc)
		require.NoError(t, err)
		defer session.Close(t.Context())
		defer orders.Close(t.Context())
		orders.Produce(t.Context(), kgo.StringRecord("early"), nil)
		require.NoError(t, writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("tea")}))
		orders.Produce(t.Context(), kgo.StringRecord("late"), nil)
		require.NoError(t, writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("cake")}))
		e.requireOrders("tea cake")
	})
}

func TestFlushBeforeCommitKeepsTheRecordsOfPromises(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		ctx := t.Context()
		session := e.initialized("orders-0")
		p := e.begin(session)
		e.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Second})
		p.Produce(ctx, orderRecord("tea"), func(*kgo.Record, error) { p.Produce(ctx, orderRecord("cake"), nil) })
		if isFollowed {
			require.NoError(t, p.Flush(ctx))
		}
		require.NoError(t, session.Commit(ctx))
		e.requireOrders(ifFollowed(isFollowed, "tea cake", "tea"))
	})
}

func TestRequestIsNotRepeatedAfterAnUnknownOutcome(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		pool, err := startPool(t.Context(), e.nc, "a")
		require.NoError(t, err)
		defer pool.Close(t.Context())
		place := func() error {
			return placeOrder(e.timeout(time.Second), pool, orderRecord("tea"), &kgo.Record{Topic: "payments"})
		}
		lost := e.cut(kmsg.EndTxn, txntest.CutAfter)
		require.True(t, txnsession.IsOutcomeUnknown(place()))
		lost.Remove()
		if !isFollowed {
			require.NoError(t, place())
		}
		e.requireOrders(ifFollowed(isFollowed, "tea", "tea tea")) //nolint:dupword // the duplicate is the harm
	})
}

func TestGoroutineThatOutlivesDoJoinsTheNextRequest(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		pool, err := txnsession.NewPool(e.nc, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))
		produced := make(chan struct{})
		require.NoError(t, pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.For(s)
			go func() {
				defer close(produced)
				time.Sleep(time.Second) // the bubble's clock
				p.Produce(ctx, orderRecord("tea"), nil)
			}()
			if isFollowed {
				<-produced
			}
			return err
		}))
		require.ErrorIs(t, pool.Do(t.Context(), func(context.Context, *txnsession.Session) error {
			<-produced
			return errDown
		}), errDown)
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestPoolIsClosedAfterItsRequests(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		pool, err := startPool(t.Context(), e.nc, "a")
		require.NoError(t, err)
		written, returned := make(chan struct{}), make(chan struct{})
		var requestErr error
		go func() {
			defer close(returned)
			requestErr = pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
				p, err := producer.For(s)
				if err == nil {
					err = p.ProduceSync(ctx, orderRecord("tea")).FirstErr()
				}
				close(written)
				time.Sleep(time.Second) // the bubble's clock
				return err
			})
		}()
		<-ifFollowed(isFollowed, returned, written)
		require.NoError(t, pool.Close(t.Context()))
		<-returned
		require.Equal(t, isFollowed, requestErr == nil, "%v", requestErr)
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestLastTransactionIsFinishedWithAContextThatOutlivesTheSignal(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		signaled, signal := context.WithCancel(t.Context())
		session := e.initialized("orders-0")
		p := e.begin(session, "tea")
		signal()
		ctx := ifFollowed(isFollowed, context.WithoutCancel(signaled), signaled)
		p.Produce(ctx, orderRecord("cake"), nil)
		require.Equal(t, isFollowed, session.Commit(ctx) == nil)
		require.NoError(t, p.Close(signaled))
		require.NoError(t, session.Close(signaled))
		e.requireOpen()
		e.requireOrders(ifFollowed(isFollowed, "tea cake", ""))
	})
}

func TestRecordThatWaitsLongNeedsAContextThatOutlivesTheCommit(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0")
		p, err := producer.For(session, kgo.ManualFlushing())
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		brief, cancel := context.WithCancel(t.Context())
		p.Produce(ifFollowed(isFollowed, t.Context(), brief), orderRecord("tea"), nil)
		cancel()
		time.Sleep(3 * time.Second) // the bubble's clock
		require.Equal(t, isFollowed, session.Commit(t.Context()) == nil)
	})
}

func TestRetriedRecordDropsItsDeadlineWithItsContext(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0")
		p, err := producer.For(session, kgo.ManualFlushing())
		require.NoError(t, err)
		r := orderRecord("tea")
		require.NoError(t, session.Begin(t.Context()))
		p.Produce(e.timeout(5*time.Second), r, nil)
		require.NoError(t, session.Abort(t.Context()))

		if isFollowed {
			r.Context = nil
		}
		require.NoError(t, session.Begin(t.Context()))
		p.Produce(t.Context(), r, nil)
		time.Sleep(6 * time.Second) // the bubble's clock
		require.Equal(t, isFollowed, session.Commit(t.Context()) == nil)
	})
}

func TestLaterCallsOfForIgnoreTheirDefaultTopic(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0")
		e.begin(session, "tea")
		p, err := producer.For(session, kgo.DefaultProduceTopic("payments"))
		require.NoError(t, err)
		p.Produce(t.Context(), &kgo.Record{Topic: ifFollowed(isFollowed, "payments", ""), Value: []byte("250")}, nil)
		require.NoError(t, session.Commit(t.Context()))
		e.requireOrders(ifFollowed(isFollowed, "tea", "tea 250"))
	})
}

func TestOnlyReadCommittedHidesAbortedAndPreparedRecords(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("committed")
		e.crashAfterPrepare("prepared")
		level := ifFollowed(isFollowed, kgo.ReadCommitted(), kgo.ReadUncommitted())
		consumer, err := kgo.NewClient(append(e.cluster.Opts(), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(level))...)
		require.NoError(t, err)
		defer consumer.Close()
		require.Equal(t, ifFollowed(isFollowed, "committed", "aborted committed prepared"), e.polledValues(consumer))
	})
}

// polledValues returns the values that consumer gets within 10 s, separated by spaces.
func (e *env) polledValues(consumer *kgo.Client) string {
	var values []string
	for ctx := e.timeout(10 * time.Second); ctx.Err() == nil; {
		consumer.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
	}
	return strings.Join(values, " ")
}

func TestSessionCanAbortOnlyBeforeItsNetclientIsClosed(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		nc, err := e.cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		session := (&env{t, e.cluster, nc}).initialized("orders-0")
		e.begin(session, "unfinished")
		if !isFollowed {
			nc.Close()
		}
		_ = session.Close(t.Context()) // what counts is the transaction
		e.write("behind")
		e.requireOrders(ifFollowed(isFollowed, "behind", ""))
	})
}
