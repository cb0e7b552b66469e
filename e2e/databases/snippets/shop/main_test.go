package main

import (
	"database/sql"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(dbtest.Main(tier.Main(m))) }

func TestPageHasTheWholeProgram(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	blocks := []string{snippets.Block(t, "package main"), snippets.Block(t, "func saveOrder("), snippets.Block(t, "func bill(")}
	require.Equal(t, string(source), strings.Join(blocks, "\n"))
}

func TestServiceKeepsBalancesExactly(t *testing.T) {
	d := dbtest.New(t, dbtest.Postgres)
	requireExactBalances(t, createTables(t, d), d.DSN)
}

func TestSameSQLWorksOnSQLite(t *testing.T) {
	postgresOut, postgresIn := out, in
	t.Cleanup(func() { out, in = postgresOut, postgresIn })
	out, in = outbox.New(outbox.SQLite), inbox.New(outbox.SQLite, "billing")
	dsn := strings.TrimSpace(snippets.Block(t, "file:shop.db"))
	db, err := sql.Open("sqlite", strings.Replace(dsn, "shop.db", filepath.Join(t.TempDir(), "shop.db"), 1))
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Exec(snippets.Block(t, "CREATE TABLE orders (customer text"))
	require.NoError(t, err)
	require.NoError(t, out.Migrate(t.Context(), db))
	require.NoError(t, in.Migrate(t.Context(), db))

	require.NoError(t, saveOrder(t.Context(), db, "c1", 250))
	require.NoError(t, saveOrder(t.Context(), db, "c1", 100))
	orders, err := out.Waiting(t.Context(), db, "orders", 10)
	require.NoError(t, err)
	for _, o := range orders {
		order := &kgo.Record{Topic: "orders", Offset: o.ID, Key: o.Key, Value: o.Value}
		_, err = txnlooptest.Replay(t.Context(), inbox.Handler(in, inbox.SQL(db), bill), order)
		require.NoError(t, err)
	}

	balances, err := out.Waiting(t.Context(), db, "balances", 10)
	require.NoError(t, err)
	require.Len(t, balances, 2)
	require.Equal(t, []string{"250", "350"}, []string{string(balances[0].Value), string(balances[1].Value)})
}

// docs/databases.md advises a unique constraint in orders.
func TestUniqueConstraintKeepsARepeatedRequestFromPublishing(t *testing.T) {
	db := openSQLite(t, snippets.Block(t, "file:shop.db"))
	published := func() int {
		rows, err := out.Waiting(t.Context(), db, "orders", 10)
		require.NoError(t, err)
		return len(rows)
	}
	require.NoError(t, saveOrder(t.Context(), db, "c1", 250))
	require.NoError(t, saveOrder(t.Context(), db, "c1", 250))
	require.Equal(t, 2, published())

	// The guide's orders have no ID, so the customer and the amount stand in for one.
	_, err := db.Exec("DELETE FROM orders; DELETE FROM outbox; CREATE UNIQUE INDEX order_id ON orders (customer, cents)")
	require.NoError(t, err)
	require.NoError(t, saveOrder(t.Context(), db, "c1", 250))
	require.ErrorContains(t, saveOrder(t.Context(), db, "c1", 250), "UNIQUE")
	require.Equal(t, 1, published())
}

func TestListedPrivilegesSuffice(t *testing.T) {
	d := dbtest.New(t, dbtest.Postgres)
	db, role := createTables(t, d), "shop_"+d.Name
	require.NoError(t, out.Migrate(t.Context(), db))
	require.NoError(t, in.Migrate(t.Context(), db))
	grants := regexp.MustCompile(`\bshop\b`).ReplaceAllString(snippets.Block(t, "GRANT "), role)
	_, err := db.Exec(fmt.Sprintf("CREATE ROLE %[1]s LOGIN; GRANT ALL ON orders, balances TO %[1]s; %s", role, grants))
	require.NoError(t, err)
	d.DSN = strings.Replace(d.DSN, "postgres@", role+"@", 1)
	nc, err := requireExactBalances(t, db, d.DSN).NewClient()
	require.NoError(t, err)
	defer nc.Close()

	// So short a run has no failed row, no redelivery and no trimming.
	service := d.Open(t)
	require.ErrorIs(t, out.PutBack(t.Context(), service, 1), outbox.ErrNotFailed)
	_, err = txnlooptest.Replay(t.Context(), inbox.Handler(in, inbox.SQL(service), bill), &kgo.Record{Key: []byte("c1"), Value: []byte("1")})
	require.NoError(t, err)
	_, err = in.Trim(t.Context(), service, nc)
	require.NoError(t, err)
}

func TestAddNeedsOnlyInsert(t *testing.T) {
	d := dbtest.New(t, dbtest.Postgres)
	db, role := createTables(t, d), "writer_"+d.Name
	require.NoError(t, out.Migrate(t.Context(), db))
	_, err := db.Exec(fmt.Sprintf("CREATE ROLE %[1]s LOGIN; GRANT INSERT ON orders TO %[1]s", role))
	require.NoError(t, err)
	d.DSN = strings.Replace(d.DSN, "postgres@", role+"@", 1)
	writer := d.Open(t)
	require.ErrorContains(t, saveOrder(t.Context(), writer, "c1", 1), "permission denied for table outbox")
	_, err = db.Exec("GRANT INSERT ON outbox TO " + role)
	require.NoError(t, err)
	require.NoError(t, saveOrder(t.Context(), writer, "c1", 1))
}

func createTables(t *testing.T, d dbtest.Database) *sql.DB {
	db := d.Open(t)
	_, err := db.Exec(snippets.Block(t, "CREATE TABLE orders (customer text"))
	require.NoError(t, err)
	return db
}

// freeAddr avoids the ports that the kernel hands out, and those of dbtest and kafkatest. Any connection or
// listener could take one of them before the service listens.
func freeAddr(t *testing.T) string {
	for range 100 {
		addr := fmt.Sprint("127.0.0.1:", 10000+rand.IntN(2000))
		if l, err := net.Listen("tcp", addr); err == nil {
			require.NoError(t, l.Close())
			return addr
		}
	}
	require.FailNow(t, "no free port")
	return ""
}

// requireExactBalances runs main until it has billed some orders, and stops it with SIGTERM.
func requireExactBalances(t *testing.T, db *sql.DB, dsn string) *txntest.Cluster {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "balances", "bad-orders"))
	addr := freeAddr(t)
	t.Setenv("DSN", dsn)
	t.Setenv("BROKERS", strings.Join(cluster.ListenAddrs(), ","))
	t.Setenv("LISTEN", addr)
	var service sync.WaitGroup
	service.Go(main) // an error exits the test binary with status 1

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	post := func(path string) int {
		resp, err := client.Post("http://"+addr+"/orders/"+path, "", nil)
		if err != nil {
			return 0
		}
		defer resp.Body.Close()
		return resp.StatusCode
	}
	require.Eventually(t, func() bool { return post("c1/tea") == http.StatusBadRequest }, time.Minute, 10*time.Millisecond)
	defer func() {
		assert.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGTERM))
		service.Wait()
	}()
	tx, err := db.Begin()
	require.NoError(t, err)
	require.NoError(t, out.Add(t.Context(), tx, &kgo.Record{Topic: "orders", Value: []byte("tea")}))
	require.NoError(t, tx.Commit())
	for _, order := range []string{"c1/250", "c2/7", "c1/100"} {
		require.Equal(t, http.StatusOK, post(order))
	}
	require.Equal(t, http.StatusInternalServerError, post("%00/1"), "PostgreSQL stores no NUL")

	snippets.AwaitValues(t, cluster, "bad-orders", "tea")
	snippets.AwaitValues(t, cluster, "orders", "tea", "250", "7", "100")
	snippets.AwaitValues(t, cluster, "balances", "250", "7", "350")
	var orders, balances int
	require.NoError(t, db.QueryRow("SELECT (SELECT sum(cents) FROM orders), (SELECT sum(cents) FROM balances)").Scan(&orders, &balances))
	require.Equal(t, []int{357, 357}, []int{orders, balances})
	return cluster
}
