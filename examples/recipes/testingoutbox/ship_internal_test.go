package testingoutbox

import (
	"database/sql"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func setUp(t *testing.T) (*sql.DB, *outbox.Box, txnloop.Handler) {
	db, err := sql.Open("sqlite", "file:"+filepath.Join(t.TempDir(), "test.db")+
		"?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_txlock=immediate")
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.Exec("CREATE TABLE stock (item text PRIMARY KEY, units int); INSERT INTO stock VALUES ('tea', 5), ('cake', 0)")
	require.NoError(t, err)
	in, out := inbox.New(outbox.SQLite, "shipping"), outbox.New(outbox.SQLite)
	require.NoError(t, errors.Join(in.Migrate(t.Context(), db), out.Migrate(t.Context(), db)))
	return db, out, Ship(db, in, out)
}

func TestRedeliveredOrderShipsOnce(t *testing.T) {
	db, out, ship := setUp(t)
	result, err := txnlooptest.Replay(t.Context(), ship,
		&kgo.Record{Topic: "orders", Offset: 0, Key: []byte("tea")},
		&kgo.Record{Topic: "orders", Offset: 1, Key: []byte("cake")})
	require.NoError(t, err)
	require.Len(t, result.Rejected, 1)
	require.Empty(t, result.Output) // the shipment is in the outbox

	rows, err := out.Waiting(t.Context(), db, "shipments", 10)
	require.NoError(t, err)
	require.Len(t, rows, 1)
	require.Equal(t, "tea", string(rows[0].Key))
	var units int
	require.NoError(t, db.QueryRow("SELECT sum(units) FROM stock").Scan(&units))
	require.Equal(t, 4, units) // the cake's update was rolled back
}

func TestShipmentReachesKafkaOnce(t *testing.T) {
	db, out, ship := setUp(t)
	_, err := txnlooptest.Call(t.Context(), ship, &kgo.Record{Topic: "orders", Key: []byte("tea")})
	require.NoError(t, err)

	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "shipments"))
	lost := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutAfter})
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	relay, err := out.Relay(db, nc, "shipping-outbox")
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() { done <- relay.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-done) })

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		backlog, err := out.Backlog(t.Context(), db)
		require.NoError(c, err)
		require.Zero(c, backlog) // the relay has nothing left to send
		shipments, err := cluster.ReadCommitted(t.Context(), "shipments")
		require.NoError(c, err)
		require.Len(c, shipments, 1)
	}, time.Minute, 20*time.Millisecond)
	require.Equal(t, 1, lost.Hits())
}

// docs/recipes/testing-outbox.md advises giving each record its own Offset.
func TestSecondOrderShipsOnlyWithItsOwnOffset(t *testing.T) {
	for offset, want := range map[int64]int{0: 1, 1: 2} {
		db, out, ship := setUp(t)
		for _, at := range []int64{0, offset} {
			_, err := txnlooptest.Replay(t.Context(), ship, &kgo.Record{Topic: "orders", Offset: at, Key: []byte("tea")})
			require.NoError(t, err)
		}
		rows, err := out.Waiting(t.Context(), db, "shipments", 10)
		require.NoError(t, err)
		require.Len(t, rows, want)
	}
}
