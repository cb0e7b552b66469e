package main

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func addAndBill(db *sql.DB, totals *state.Table[int]) txnloop.Handler {
	billOnce := inbox.Handler(in, inbox.SQL(db), bill)
	return func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
		var valid []*kgo.Record
		for _, order := range orders {
			cents, err := strconv.Atoi(string(order.Value))
			if err != nil || order.Key == nil {
				tx.Reject(order, errors.Join(errors.New("the order needs a customer and an amount"), err))
				continue
			}
			total, _, err := totals.Get(tx, order)
			if err != nil {
				return err
			}
			if err := totals.Set(tx, order, total+cents); err != nil { // runs again when the call is repeated
				return err
			}
			valid = append(valid, order)
		}
		return billOnce(ctx, tx, valid) // skips the orders that have a mark
	}
}

func TestTableAndDatabaseAgreeAfterAnAbort(t *testing.T) {
	postgresOut, postgresIn := out, in
	t.Cleanup(func() { out, in = postgresOut, postgresIn })
	out, in = outbox.New(outbox.SQLite), inbox.New(outbox.SQLite, "billing")
	db := dbtest.New(t, dbtest.SQLite).Open(t)
	_, err := db.Exec(snippets.Block(t, "CREATE TABLE orders (customer text"))
	require.NoError(t, err)
	require.NoError(t, errors.Join(out.Migrate(t.Context(), db), in.Migrate(t.Context(), db)))

	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bad-orders"))
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic("orders"))...)
	require.NoError(t, err)
	defer cl.Close()
	totals := state.NewTable("order-totals", state.JSON[int]())
	require.NoError(t, totals.CreateChangelog(t.Context(), nc, "orders"))
	// The inbox gets no order in the first call.
	require.NoError(t, cl.ProduceSync(t.Context(), kgo.KeyStringRecord("c1", "cake")).FirstErr())

	source := txnloop.ConsumerGroup("billing", []string{"orders"})
	loop, err := txnloop.New(nc, source, addAndBill(db, totals), totals.Opt(), txnloop.DeadLetters("bad-orders"))
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan error, 1)
	go func() { stopped <- loop.Run(ctx) }()
	defer func() { stop(); require.NoError(t, <-stopped) }()
	snippets.AwaitValues(t, cluster, "bad-orders", "cake")

	abort := cluster.Inject(txntest.Fault{
		Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.IllegalGeneration.Code,
	})
	require.NoError(t, cl.ProduceSync(t.Context(), kgo.KeyStringRecord("c1", "250"), kgo.KeyStringRecord("c1", "tea"),
		kgo.KeyStringRecord("c1", "100"), kgo.StringRecord("7")).FirstErr())
	snippets.AwaitValues(t, cluster, "bad-orders", "cake", "tea", "7")
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		written, err := cluster.ReadCommitted(t.Context(), "order-totals")
		require.NoError(c, err)
		require.NotEmpty(c, written, "the table's values")
		require.Equal(c, "350", string(written[len(written)-1].Value))
	}, time.Minute, 20*time.Millisecond)

	require.Equal(t, 1, abort.Hits())
	var balances int
	require.NoError(t, db.QueryRow("SELECT sum(cents) FROM balances").Scan(&balances))
	require.Equal(t, 350, balances)
}

func TestInboxsFunctionCanReadATableButNotChangeIt(t *testing.T) {
	db := dbtest.New(t, dbtest.SQLite).Open(t)
	box := inbox.New(outbox.SQLite, "billing")
	require.NoError(t, box.Migrate(t.Context(), db))
	totals := state.NewTable("order-totals", state.JSON[int]())
	handle := func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
		set := func(_ context.Context, _ *sql.Tx, order *kgo.Record) error {
			total, _, err := totals.Get(tx, order)
			assert.NoError(t, err)
			_ = totals.Set(tx, order, total+1) // the call fails even if the function ignores the error
			return nil
		}
		return inbox.Handler(box, inbox.SQL(db), set)(ctx, tx, orders)
	}
	_, err := txnlooptest.NewTable(state.JSON[int]()).Call(t.Context(), handle, kgo.KeyStringRecord("c1", "250"))
	require.ErrorContains(t, err, "the inbox's function cannot change a table")
}
