// Package boxtest_test tests the methods of outbox.Box, and the plugins, on real databases.
package boxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(dbtest.Main(tier.Main(m))) }

// patience is well above the minute for which a relay may put off counting its rows.
const patience = 3 * time.Minute

// kit is a migrated outbox, and a cluster with the topics "orders" (one partition) and "wide" (three).
type kit struct {
	*testing.T

	db      *sql.DB
	box     *outbox.Box
	cluster *txntest.Cluster
	name    string // of the relay
}

func each(t *testing.T, test func(*kit)) {
	t.Parallel()
	dbtest.Each(t, func(t *testing.T, d dbtest.Database) { test(newKit(t, d.Open(t), outbox.New(d.Dialect()))) })
}

func newKit(t *testing.T, db *sql.DB, box *outbox.Box) *kit {
	t.Helper()
	require.NoError(t, box.Migrate(t.Context(), db))
	return &kit{T: t, db: db, box: box, cluster: newCluster(t), name: "relay"}
}

func newCluster(t *testing.T) *txntest.Cluster {
	return txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "orders"), txntest.SeedTopics(3, "wide"))
}

func (k *kit) client(hooks ...kgo.Hook) *netclient.Client {
	k.Helper()
	nc, err := k.cluster.NewClient(netclient.WithHooks(hooks...))
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// begin returns an open transaction that has added the records.
func (k *kit) begin(ctx context.Context, records ...*kgo.Record) *sql.Tx {
	k.Helper()
	tx, err := k.db.BeginTx(ctx, nil)
	require.NoError(k, err)
	require.NoError(k, k.box.Add(ctx, tx, records...))
	return tx
}

func (k *kit) add(records ...*kgo.Record) {
	k.Helper()
	require.NoError(k, k.begin(k.Context(), records...).Commit())
}

func exec(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		_, err := db.ExecContext(t.Context(), statement)
		require.NoError(t, err, statement)
	}
}

// start runs a relay until stop is called or the test ends.
func (k *kit) start(nc *netclient.Client, opts ...outbox.RelayOpt) (stop func()) {
	k.Helper()
	relay, err := k.box.Relay(k.db, nc, k.name, opts...)
	require.NoError(k, err)
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(k.Context())
	running.Go(func() { assert.NoError(k, relay.Run(ctx)) })
	k.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

func (k *kit) eventually(check func(*assert.CollectT)) {
	k.Helper()
	require.EventuallyWithT(k, check, patience, 20*time.Millisecond)
}

func (k *kit) awaitBacklog(rows, failed int64) {
	k.Helper()
	k.eventually(func(t *assert.CollectT) {
		b, err := k.box.Backlog(k.Context(), k.db)
		require.NoError(t, err)
		require.Equal(t, [2]int64{rows, failed}, [2]int64{b.Rows, b.Failed})
	})
}

// drain relays until the table is empty.
func (k *kit) drain(opts ...outbox.RelayOpt) {
	k.Helper()
	defer k.start(k.client(), opts...)()
	k.awaitBacklog(0, 0)
}

func (k *kit) read(topic string) []*kgo.Record {
	k.Helper()
	records, err := k.cluster.ReadCommitted(k.Context(), topic)
	require.NoError(k, err)
	return records
}

func order(key, value string) *kgo.Record {
	return &kgo.Record{Topic: "orders", Key: []byte(key), Value: []byte(value)}
}

// poison is larger than the default of kgo.ProducerBatchMaxBytes.
func poison(key string) *kgo.Record {
	return &kgo.Record{Topic: "orders", Key: []byte(key), Value: make([]byte, 1<<20)}
}

func numbered(n int) (records []*kgo.Record) {
	for i := range n {
		records = append(records, order("key", fmt.Sprint(i)))
	}
	return records
}

// requireOrders compares the topic with records. Nil differs from empty.
func (k *kit) requireOrders(want ...*kgo.Record) {
	k.Helper()
	got := k.read("orders")
	require.Len(k, got, len(want))
	for i, w := range want {
		require.Equal(k, w.Key, got[i].Key, "key %d", i)
		require.Equal(k, w.Value, got[i].Value, "value %d", i)
		if len(w.Headers)+len(got[i].Headers) > 0 {
			require.Equal(k, w.Headers, got[i].Headers, "headers %d", i)
		}
		if !w.Timestamp.IsZero() {
			require.Equal(k, w.Timestamp.UnixMilli(), got[i].Timestamp.UnixMilli(), "timestamp %d", i)
		}
	}
}

// awkward returns records that a driver or a character set could damage.
func awkward() []*kgo.Record {
	var everyByte []byte
	for b := range 256 {
		everyByte = append(everyByte, byte(b))
	}
	var records []*kgo.Record
	for _, data := range [][]byte{
		nil, {}, {0}, everyByte, []byte("007"), []byte("NULL"), []byte("trailing  "), []byte("grüße 🙂"), []byte("\xbf'\xc3"),
		[]byte(`\x41\`), []byte(`'); DELETE FROM outbox; -- ? $1 {} "`), []byte("2024-01-02 03:04:05"),
	} {
		records = append(records,
			&kgo.Record{Topic: "orders", Key: data}, &kgo.Record{Topic: "orders", Value: data},
			&kgo.Record{Topic: "orders", Headers: []kgo.RecordHeader{{Key: string(data), Value: data}, {Key: "a", Value: []byte("1")}, {Key: "a", Value: data}}})
	}
	return append(records, &kgo.Record{Topic: "orders", Timestamp: time.UnixMilli(1_700_000_000_123)})
}

// useEveryStatement takes an empty outbox through all methods of its box, and all that a relay does.
func (k *kit) useEveryStatement() {
	k.Helper()
	ctx, behind := k.Context(), order("bad\xff", "behind")
	require.NoError(k, k.box.Migrate(ctx, k.db))
	require.NoError(k, k.box.Reset(ctx, k.db))
	k.add(append(awkward(), poison("bad\xff"), behind, &kgo.Record{Topic: "missing"})...)
	k.start(k.client())
	k.awaitBacklog(2, 1)
	failed, err := k.box.Failed(ctx, k.db, 10)
	require.NoError(k, err)
	require.Len(k, failed, 1)
	require.Equal(k, behind.Key, failed[0].Key)

	require.NoError(k, k.box.PutBack(ctx, k.db, failed[0].ID))
	k.awaitBacklog(2, 1)
	require.ErrorIs(k, k.box.Discard(ctx, k.db, failed[0].ID, failed[0].ID+1), outbox.ErrNotFailed)
	k.awaitBacklog(1, 0)
	k.requireOrders(append(awkward(), behind)...)
}
