package doctest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func connect(brokers []string) (*netclient.Client, error) {
	nc, err := netclient.New(
		kgo.SeedBrokers(brokers...),
		kgo.ClientID("orders"),
		// TLS, SASL, logger, hooks, timeouts: kgo's options
	)
	return nc, err
}

func setUp(ctx context.Context, nc *netclient.Client) (*txnsession.Session, *producer.Producer, error) {
	session, err := txnsession.New(nc, "orders-0")
	if err != nil {
		return nil, nil, err
	}
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return nil, nil, err
	}
	return session, orders, session.Initialize(ctx)
}

func writeAll(ctx context.Context, session *txnsession.Session, orders *producer.Producer, records []*kgo.Record) error {
	if err := session.Begin(ctx); err != nil {
		return err
	}
	for _, r := range records {
		orders.Produce(ctx, r, nil) // Commit reports records that could not be written
	}
	return session.Commit(ctx)
}

func billAndAudit(ctx context.Context, session *txnsession.Session, consumer *shareconsumer.Consumer,
	bills, audit *producer.Producer, order *shareconsumer.Record,
) error {
	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(order)...); err != nil {
		return err
	}
	bills.Produce(ctx, &kgo.Record{Key: order.Key, Value: order.Value}, nil)
	audit.Produce(ctx, &kgo.Record{Key: order.Key, Value: []byte("billed")}, nil)
	return session.Commit(ctx) // all three, or none
}

func startPool(ctx context.Context, nc *netclient.Client, instance string) (*txnsession.Pool, error) {
	pool, err := txnsession.NewPool(nc, "shop-"+instance, 8) // shop-a-0 to shop-a-7
	if err != nil {
		return nil, err
	}
	if err := pool.Initialize(ctx); err != nil {
		return nil, errors.Join(err, pool.Close(ctx))
	}
	return pool, nil
}

func placeOrder(ctx context.Context, pool *txnsession.Pool, order, payment *kgo.Record) error {
	return pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
		p, err := producer.For(session)
		if err != nil {
			return err
		}
		p.Produce(ctx, order, nil)
		p.Produce(ctx, payment, nil)
		return nil
	}) // after IsOutcomeUnknown, do not place the order again
}

func cleanUp(ctx context.Context, committer *txnsession.Committer) error {
	left, err := committer.Leftovers(ctx, "sink-7-") // open transactions of these IDs
	if err != nil {
		return err
	}
	for _, l := range left {
		fmt.Println(l) // ID, state, start, timeout, partitions
	}
	return committer.AbortLeftovers(ctx, left).FirstErr()
}

func TestConnectAndWrite(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders"))
	nc, err := connect(cluster.ListenAddrs())
	require.NoError(t, err)
	defer nc.Close()
	session, orders, err := setUp(t.Context(), nc)
	require.NoError(t, err)
	defer session.Close(t.Context())
	defer orders.Close(t.Context())
	require.NoError(t, writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("tea"), kgo.StringRecord("cake")}))

	err = writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("milk"), {Value: make([]byte, 2<<20)}})
	require.ErrorIs(t, err, kerr.MessageTooLarge, "Commit reports a failed record")
	require.NoError(t, session.Abort(t.Context()))
	(&env{t, cluster, nc}).requireCommitted("orders", "tea", "cake")
}

func TestProducersAndAShareConsumerShareATransaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		ctx := e.timeout(time.Minute)
		e.write("tea")
		require.NoError(t, setUpGroup(ctx, e.nc, "shared-billing"))
		consumer, err := shareconsumer.New(e.nc, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(t, err)
		defer consumer.Close(ctx)
		session := e.initialized("orders-0")
		bills, err := producer.New(session, kgo.DefaultProduceTopic("bills"))
		require.NoError(t, err)
		audit, err := producer.New(session, kgo.DefaultProduceTopic("audit"))
		require.NoError(t, err)
		batch, err := consumer.Poll(ctx, 1)
		require.NoError(t, err)
		require.NoError(t, billAndAudit(ctx, session, consumer, bills, audit, batch.Records[0]))
		require.NoError(t, consumer.Close(ctx))

		require.NoError(t, runWorker(ctx, e.nc, "biller-0", billOrder)) // would bill an unacknowledged order again
		e.requireCommitted("bills", "tea")
		e.requireCommitted("audit", "billed")
	}, txntest.SeedTopics(1, "audit"))
}

func TestPoolServesMoreRequestsThanItHasSessions(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		ctx := e.timeout(time.Minute)
		pool, err := startPool(ctx, e.nc, "a")
		require.NoError(t, err)
		defer pool.Close(ctx)
		orders := strings.Fields("a b c d e f g h i j k l")
		var requests sync.WaitGroup
		for _, o := range orders {
			requests.Go(func() {
				assert.NoError(t, placeOrder(ctx, pool, &kgo.Record{Topic: "orders", Value: []byte(o)}, &kgo.Record{Topic: "payments", Value: []byte(o)}))
			})
		}
		requests.Wait()
		e.requireCommitted("orders", orders...)
		e.requireCommitted("payments", orders...)
	})
}

func TestCleanUpAbortsOnlyItsPrefix(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.begin(e.initialized("sink-7-0"), "abandoned")
		e.write("blocked")
		e.begin(e.initialized("sink-70-0"), "in progress")
		e.requireCommitted("orders")

		committer, err := txnsession.NewCommitter(e.nc)
		require.NoError(t, err)
		require.NoError(t, cleanUp(t.Context(), committer))
		e.requireCommitted("orders", "blocked")
		e.requireOpen("sink-70-0")
	})
}

type audit struct{ out *producer.Producer }

func (a *audit) Flush(ctx context.Context) error {
	a.out.Produce(ctx, kgo.StringRecord("one more, in the same transaction"), nil)
	return nil
}
func (a *audit) Discard(context.Context) error { return nil }
func (a *audit) Settle(txnsession.Verdict)     {}

func enlist(session *txnsession.Session, a *audit) error {
	_, err := session.Enlist(a, txnsession.PhaseWork) // after each Begin
	return err
}

func TestParticipantWritesInTheSameTransaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		require.NoError(t, enlist(session, &audit{e.begin(session, "aborted")}))
		require.NoError(t, session.Abort(t.Context()))
		require.NoError(t, enlist(session, &audit{e.begin(session, "tea")}))
		require.NoError(t, session.Commit(t.Context()))
		e.requireCommitted("orders", "tea", "one more, in the same transaction")
	})
}
