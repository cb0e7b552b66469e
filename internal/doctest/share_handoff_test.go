package doctest_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func prepareOrders(ctx context.Context, pool *txnsession.Pool, consumer *shareconsumer.Consumer, db store, orders []*shareconsumer.Record) error {
	session, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer pool.Release(session) // aborts the transaction unless it is prepared
	bills, err := producer.For(session)
	if err != nil {
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(orders...)...); err != nil {
		return err
	}
	for _, order := range orders {
		bills.Produce(ctx, &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil)
	}
	txn, err := session.Prepare(ctx)
	if txnsession.IsAbortable(err) { // as with ErrDuplicate; Poll returns the orders that are left
		slog.Warn("prepare failed", "err", err)
		backOff(ctx)
		return nil
	}
	if err != nil {
		return err
	}
	return db.Save(ctx, "", txn)
}

func handOffOrders(ctx context.Context, nc *netclient.Client, db store, name string) error {
	if err := setUpGroup(ctx, nc, "shared-billing"); err != nil {
		return err
	}
	consumer, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	pool, err := startWriter(ctx, nc, db, name) // commits what a predecessor has saved, and sets the timeout
	if err != nil {
		return err
	}
	defer pool.Close(ctx) // leaves prepared transactions to the committer

	for {
		batch, err := consumer.Poll(ctx, 100)
		if needsOperator(err) || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		if err != nil || len(batch.Errs) > 0 { // the consumer retries, and the batch may still have records
			slog.Warn("poll failed", "err", err, "partitions", batch.Errs)
			backOff(ctx)
		}
		if len(batch.Records) == 0 {
			continue
		}
		if err := prepareOrders(ctx, pool, consumer, db, batch.Records); err != nil {
			return err
		}
	}
}

// sharedStore is a textStore for concurrent use.
type sharedStore struct {
	mu    sync.Mutex
	texts textStore
}

func (s *sharedStore) Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts.Save(ctx, batchID, txn)
}

func (s *sharedStore) Pending(ctx context.Context) ([]txnsession.PreparedTxn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts.Pending(ctx)
}

func (s *sharedStore) Finish(ctx context.Context, txn txnsession.PreparedTxn, committed bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts.Finish(ctx, txn, committed)
}

// handOffWorker returns the worker of the recipe as a service.
func handOffWorker(db store, name string) service {
	return func(ctx context.Context, nc *netclient.Client) error {
		err := handOffOrders(ctx, nc, db, name)
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
}

// handOffAndCommit runs a worker, and a committer that starts after a delay. Both stop two minutes later.
func (e *env) handOffAndCommit(db store, name string, delay time.Duration) {
	ctx := e.timeout(delay + 2*time.Minute)
	var committer sync.WaitGroup
	defer committer.Wait()
	committer.Go(func() {
		time.Sleep(delay) // the bubble's clock
		runCommitter(ctx, e.nc, db)
	})
	require.NoError(e.t, handOffWorker(db, name)(ctx, e.nc))
}

func TestHandOffWorkerSurvivesAKill(t *testing.T) {
	inProduce := txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1}
	whilePoolWaits := txntest.Fault{Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond, Times: -1}
	for name, c := range map[string]struct {
		killed    txntest.Fault
		saved     int
		successor string
	}{
		"before Save":                 {inProduce, 0, "biller-a"},
		"after Save":                  {whilePoolWaits, 1, "biller-a"},
		"after Save, without restart": {whilePoolWaits, 1, "biller-b"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				db := new(sharedStore)
				e.write("tea")
				e.killAt(e.cluster.Inject(c.killed), handOffWorker(db, "biller-a"))
				require.Len(t, db.texts.pending, c.saved)
				e.requireCommitted("bills")
				e.write("cake")
				e.handOffAndCommit(db, c.successor, time.Second)
				e.requireCommitted("bills", "tea", "cake")
			})
		})
	}
}

func TestHandOffWorkerOutlastsItsCommitter(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		db := new(sharedStore)
		e.write("tea", "cake")
		e.handOffAndCommit(db, "biller-a", 11*time.Minute)
		e.requireCommitted("bills", "tea", "cake")
		require.Equal(t, []bool{false, true}, db.texts.outcomes, "the first transaction has timed out")
	})
}
