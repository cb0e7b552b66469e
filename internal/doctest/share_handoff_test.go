package doctest_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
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
	for ctx.Err() == nil { // a restart would release the orders, and Kafka drops them after five deliveries
		err := db.Save(ctx, "", txn)
		if err == nil {
			return nil
		}
		slog.Warn("unable to save a transaction", "err", err)
		backOff(ctx)
	}
	return ctx.Err()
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

func runHandOff(ctx context.Context, nc *netclient.Client, db store, name string) error {
	for {
		err := handOffOrders(ctx, nc, db, name)
		if ctx.Err() != nil {
			return nil // a shutdown
		}
		if needsOperator(err) {
			return err
		}
		slog.Warn("restarting the worker", "err", err)
		backOff(ctx)
	}
}

// sharedStore is a textStore for concurrent use.
type sharedStore struct {
	mu    sync.Mutex
	texts textStore

	readOnlyUntil time.Time // Save fails until then
	lostResponses int       // how many calls of Save fail although they have saved
}

func (s *sharedStore) Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().Before(s.readOnlyUntil) {
		return errDown
	}
	if !slices.Contains(s.texts.pending, txn.String()) {
		if err := s.texts.Save(ctx, batchID, txn); err != nil {
			return err
		}
	}
	if s.lostResponses > 0 {
		s.lostResponses--
		return errDown
	}
	return nil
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
	return func(ctx context.Context, nc *netclient.Client) error { return runHandOff(ctx, nc, db, name) }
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
				require.NotContains(t, db.texts.outcomes, false, "the restart has aborted a saved transaction")
			})
		})
	}
}

func TestHandOffWorkerOutlastsAFailingStore(t *testing.T) {
	for name, c := range map[string]struct {
		readOnly, committerDelay time.Duration
		lostResponses            int
	}{
		"read-only for a minute":     {readOnly: time.Minute},
		"read-only past the timeout": {readOnly: 11 * time.Minute, committerDelay: 11 * time.Minute},
		"Save loses its responses":   {lostResponses: 7},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				db := &sharedStore{readOnlyUntil: time.Now().Add(c.readOnly), lostResponses: c.lostResponses}
				e.write("tea", "cake")
				e.handOffAndCommit(db, "biller-a", c.committerDelay)
				e.requireCommitted("bills", "tea", "cake")
				require.Empty(t, db.texts.pending)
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

// claimOrder polls an order with a new member, and returns a session whose open transaction accepts and bills it.
func (e *env) claimOrder(id string) *txnsession.Session {
	ctx := e.timeout(time.Minute)
	consumer, err := shareconsumer.New(e.nc, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = consumer.Close(ctx) }) // may report a lost lock
	batch, err := consumer.Poll(ctx, 1)
	require.NoError(e.t, err)
	session := e.initialized(id, txnsession.TransactionTimeout(10*time.Minute))
	bills := e.begin(session)
	require.NoError(e.t, consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...))
	bills.Produce(ctx, &kgo.Record{Topic: "bills", Value: batch.Records[0].Value}, nil)
	return session
}

func TestWorkerAbortsAPrepareThatWaitsForAnotherClaim(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		require.NoError(t, setUpGroup(t.Context(), e.nc, "shared-billing"))
		e.write("tea")
		second := e.claimOrder("second")
		e.cluster.LoseShareState("shared-billing")
		first, err := e.claimOrder("first").Prepare(t.Context())
		require.NoError(t, err)

		_, err = second.Prepare(e.timeout(time.Minute))
		require.ErrorIs(t, err, context.DeadlineExceeded, "a committer that waits for both workers would wait forever")
		require.NoError(t, second.Abort(t.Context()))
		require.NoError(t, resume(t.Context(), e.nc, first))
		e.requireCommitted("bills", "tea")
	})
}

func TestPreparedClaimMustEndBeforeTheLogChanges(t *testing.T) {
	for name, billed := range map[string][]string{"ended": {"tea"}, "still prepared": {"tea", "tea"}} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				require.NoError(t, setUpGroup(t.Context(), e.nc, "shared-billing"))
				e.write("tea")
				writer := e.claimOrder("writer")
				txn, err := writer.Prepare(t.Context())
				require.NoError(t, err)
				e.cluster.LoseShareState("shared-billing") // the writer loses its lock, as at a kill
				if name == "ended" {
					require.NoError(t, resume(t.Context(), e.nc, txn))
					require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc)) // reaches a lag of zero
				}
				_, err = kadm.NewClient(e.nc.KgoClient()).DeleteTopic(t.Context(), "ktxn-claims")
				require.NoError(t, err)
				require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc)) // creates a new claim log
				require.NoError(t, resume(t.Context(), e.nc, txn))
				e.requireCommitted("bills", billed...)
			})
		})
	}
}
