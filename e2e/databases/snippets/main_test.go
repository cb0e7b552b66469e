package snippets_test

import (
	"context"
	"database/sql"
	"sync"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) {
	// GORM's cache of prepared statements has a goroutine that cannot be stopped.
	goleak.VerifyTestMain(dbtest.Main(tier.Main(m)), goleak.IgnoreTopFunction("gorm.io/gorm/internal/lru.NewLRU[...].func1"))
}

var (
	out = outbox.New(outbox.Postgres)
	in  = inbox.New(outbox.Postgres, "billing")
)

func newCluster(t *testing.T) (*txntest.Cluster, *netclient.Client) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills"))
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	return cluster, nc
}

// start runs a relay or a loop until stop is called or the test ends.
func start(t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, run(ctx)) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

func startRelay(t *testing.T, box *outbox.Box, db *sql.DB, nc *netclient.Client, opts ...outbox.RelayOpt) (stop func()) {
	relay, err := box.Relay(db, nc, "shop-outbox", opts...)
	require.NoError(t, err)
	return start(t, relay.Run)
}
