package docs_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/heartbeat"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
)

// The functions here are the code of guide.md, so that it compiles. A test
// compares the two.

func connect(brokers []string) (*netclient.Client, error) {
	nc, err := netclient.New(
		kgo.SeedBrokers(brokers...),
		kgo.ClientID("orders"),
		// TLS, SASL, logger, hooks, timeouts: kgo's options
	)
	return nc, err
}

func connectLike(cl *kgo.Client) (*netclient.Client, error) {
	nc, err := netclient.FromClient(cl) // seeds, TLS, SASL, logger and timeouts of cl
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
	session, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer pool.Release(session)
	p, err := producer.For(session)
	if err != nil {
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	p.Produce(ctx, order, nil)
	p.Produce(ctx, payment, nil)
	return session.Commit(ctx) // after IsOutcomeUnknown, do not place the order again
}

// outlive returns a context that ends some time after ctx does.
func outlive(ctx context.Context, by time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(by, cancel) })
	return longer, func() { stop(); cancel() }
}

type invoices struct{ tc sharesink.TaskContext }

func (t *invoices) Start(_ context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	return nil
}

func (t *invoices) Put(ctx context.Context, orders []*shareconsumer.Record) error {
	unreadable := make(sharesink.RecordErrors)
	for _, order := range orders {
		invoice, err := invoiceFor(order)
		if err != nil {
			unreadable[order] = err // to the dead letter topic
			continue
		}
		t.tc.Produce(ctx, invoice, nil)
	}
	return unreadable // nil or empty: all are taken
}

func (t *invoices) Stop(context.Context) error { return nil }

func runSink(ctx context.Context, nc *netclient.Client) error {
	worker, err := sharesink.New(nc, sharesink.Config{
		Group:                 "invoices",
		Topics:                []string{"orders"},
		Mode:                  sharesink.ExactlyOnce, // needs a claim log; leave it out for at least once
		TransactionalIDPrefix: "invoices-host1",      // unique to this worker, and the same after a restart
		DeadLetterTopic:       "orders-unreadable",
		Tasks:                 2,
	}, func() sharesink.Task { return new(invoices) })
	if err != nil {
		return err
	}
	return worker.Run(ctx) // runs until ctx ends, then stops gracefully
}

func prepare(ctx context.Context, session *txnsession.Session, save func(string) error) error {
	prepared, err := session.Prepare(ctx) // everything is written and acknowledged
	if err != nil {
		return err
	}
	return save(prepared.String()) // or as JSON, or as a database/sql value
}

func commitThem(ctx context.Context, nc *netclient.Client, stored []txnsession.PreparedTxn) error {
	committer, err := txnsession.NewCommitter(nc)
	if err != nil {
		return err
	}
	for _, r := range committer.Commit(ctx, stored) {
		switch r.Status {
		case txnsession.WasCommitted: // by this call or an earlier one
		case txnsession.WasAborted: // for good: this data is lost
			slog.Error("aborted", "id", r.Txn.TransactionalID, "err", r.Err)
		case txnsession.OutcomeUnknown, txnsession.NotTried: // try again later
			slog.Warn("not resolved", "id", r.Txn.TransactionalID, "err", r.Err)
		}
	}
	return nil
}

func resume(ctx context.Context, nc *netclient.Client, stored txnsession.PreparedTxn) error {
	session, err := txnsession.ResumePrepared(nc, stored)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // sends nothing
	return session.Commit(ctx)
}

func bothOrNeither(ctx context.Context, db *sql.DB, session *txnsession.Session, order string) error {
	prepared, err := session.Prepare(ctx) // 1. Kafka can commit from now on
	if err != nil {
		return err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", order); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE kafka SET prepared = $1", prepared); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil { // 2. the decision
		return err
	}
	return session.Commit(ctx) // 3. follows it
}

func recoverBoth(ctx context.Context, db *sql.DB, nc *netclient.Client, session *txnsession.Session) error {
	var stored txnsession.PreparedTxn
	if err := db.QueryRowContext(ctx, "SELECT prepared FROM kafka").Scan(&stored); err != nil {
		return err
	}
	if stored != (txnsession.PreparedTxn{}) { // NULL: nothing to recover
		if err := resume(ctx, nc, stored); err != nil { // also succeeds if it was committed before
			return err
		}
		if _, err := db.ExecContext(ctx, "UPDATE kafka SET prepared = NULL"); err != nil { // done: Kafka forgets it some day
			return err
		}
	}
	return session.Initialize(ctx) // aborts what was prepared and never decided
}

func recoverKeeping(ctx context.Context, session *txnsession.Session, stored txnsession.PreparedTxn) error {
	if err := session.InitializeKeepPrepared(ctx); err != nil {
		return err // ErrTwoPhaseCommitUnsupported: nothing was sent; recover as above
	}
	verdict, err := session.Complete(ctx, stored) // commits if stored identifies it, else aborts
	if err == nil {
		slog.Info("recovered", "verdict", verdict.String())
	}
	return err
}

func commit(ctx context.Context, session *txnsession.Session) error {
	cause := session.Commit(ctx)
	own, cancel := outlive(ctx, 5*time.Second) // ctx may have ended
	defer cancel()
	if txnsession.IsOutcomeUnknown(cause) && !txnsession.IsFatal(cause) {
		cause = session.Commit(own) // safe to repeat: it cannot commit twice
	}
	switch {
	case cause == nil:
		return nil
	case txnsession.IsOutcomeUnknown(cause):
		return cause // do not repeat the work before you know the outcome
	case txnsession.IsFatal(cause):
		return cause // create a new session or, after IsFenced, stop
	}
	if err := session.Abort(own); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errAgain, cause) // certainly not committed: do the work again
}

func whatHappened(ctx context.Context, session *txnsession.Session) error {
	out, err := session.Outcome(ctx)
	if err != nil {
		return err // ctx ended before there was an answer
	}
	switch out.Verdict {
	case txnsession.Committed, txnsession.Aborted, txnsession.Nothing: // certain
	case txnsession.Open: // not ended yet
	case txnsession.Unknown: // nobody can tell any more; Evidence.Text says why
	}
	slog.Info("outcome", "verdict", out.Verdict.String(), "because", out.Evidence.Text)
	return nil
}

func cleanUp(ctx context.Context, committer *txnsession.Committer) error {
	left, err := committer.Leftovers(ctx, "sink-7-") // open transactions of these ids
	if err != nil {
		return err
	}
	for _, l := range left {
		fmt.Println(l) // id, state, start, timeout, partitions
	}
	return committer.AbortLeftovers(ctx, left).FirstErr()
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

func longTransactions(nc *netclient.Client) (*txnsession.Session, error) {
	return txnsession.New(nc, "orders-0",
		txnsession.TransactionTimeout(15*time.Minute),        // the slowest handler; at most transaction.max.timeout.ms
		txnsession.TransactionSessionTimeout(10*time.Second), // how long readers wait after the writer dies
	)
}

type heartbeatAlarm struct{}

func (heartbeatAlarm) OnHeartbeatMiss(id string, missed int, left time.Duration, err error) {
	slog.Warn("transaction heartbeat missed", "transactional_id", id, "missed", missed, "left", left, "err", err)
}

func commitWhenDecided(ctx context.Context, held *txnsession.Session, decided <-chan struct{}) error {
	loop := heartbeat.Start(ctx, 3*time.Second, 10*time.Second, func(ctx context.Context) (time.Duration, error) {
		return 0, held.Heartbeat(ctx)
	})
	defer loop.Stop()
	select {
	case <-decided:
		return held.Commit(ctx)
	case <-loop.Done():
		return loop.Err() // no heartbeat has succeeded: the coordinator has aborted, or will
	}
}

var errAgain = errors.New("the transaction was aborted")

func handleOrder(*shareconsumer.Record) kgo.AckStatus { return kgo.AckAccept }

func invoiceFor(r *shareconsumer.Record) (*kgo.Record, error) {
	return &kgo.Record{Topic: "invoices", Value: r.Value}, nil
}

var _ = []any{
	connect, connectLike, setUp, writeAll, startPool, placeOrder, runSink, prepare, commitThem, resume,
	bothOrNeither, recoverBoth, recoverKeeping, commit, whatHappened, cleanUp, enlist,
	consumeShared, joinWithClaims, longTransactions, heartbeatAlarm{}, commitWhenDecided,
}
