// These tests check the query plans of the relay's statements. A queue is the worst
// case for a planner: the statistics and the cached plans describe an empty table when a backlog arrives.
package plantest_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(dbtest.Main(tier.Main(m))) }

var backlog = flag.Int("backlog", 100_000, "rows that arrive together")

const (
	batchSize = 5000
	pageRows  = 10_000
	margin    = 128 // what a poll reads below its floor
	// PostgreSQL considers a generic plan from the sixth execution on.
	executionsToCache = 8
)

const insert = `INSERT INTO outbox (nonce, key_hash, topic, key, value, partition)
	SELECT n, hashint8(n), 'orders', int8send(n), repeat('x', 200)::bytea, 0 FROM generate_series(1, %d::bigint) AS n`

const addFailed = `INSERT INTO outbox (nonce, key_hash, topic, partition, failure) VALUES (0, 0, 'orders', 0, 'too large')`

func TestABatchReadsOnlyItsPartOfABacklog(t *testing.T) {
	const (
		addSkipped = `INSERT INTO outbox (nonce, key_hash, topic, partition) SELECT n, -n, 'missing', 0 FROM generate_series(1, 30) AS n`
		analyze    = `VACUUM (ANALYZE, TRUNCATE false) outbox` // a busy table cannot be truncated
	)
	addMany := fmt.Sprintf(insert, 20_000)
	for _, c := range []struct {
		name    string
		history []string
		// Before the backlog arrives, the relay is not running, polls for nothing, or sends single rows.
		idles, trickles bool
	}{
		{name: "never analyzed"},
		{name: "never analyzed, failed row", history: []string{addFailed}},
		{name: "never analyzed, skipped topic", history: []string{addSkipped}},
		{name: "analyzed empty, idle", history: []string{analyze}, idles: true},
		{name: "analyzed empty, trickle", history: []string{analyze}, trickles: true},
		{name: "analyzed with a failed row", history: []string{addFailed, analyze}, trickles: true},
		{name: "analyzed with a skipped topic", history: []string{addSkipped, analyze}, trickles: true},
		{name: "analyzed with empty pages", history: []string{addMany, analyze, `DELETE FROM outbox`, analyze}, trickles: true},
		{name: "analyzed with sparse pages", history: []string{addMany, `DELETE FROM outbox WHERE id % 1000 > 0`, analyze}, trickles: true},
		{name: "analyzed with sparse pages and a failed row", history: []string{addMany, `DELETE FROM outbox`, addFailed, analyze}, trickles: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := dbtest.New(t, dbtest.Postgres)
			db, box := d.Open(t), outbox.New(outbox.Postgres)
			require.NoError(t, box.Migrate(t.Context(), db))
			exec := func(statement string) {
				_, err := db.ExecContext(t.Context(), statement)
				require.NoError(t, err)
			}
			exec(`ALTER TABLE outbox SET (autovacuum_enabled = false)`)
			for _, statement := range c.history {
				exec(statement)
			}

			log := new(planLog)
			if c.idles || c.trickles {
				defer startRelay(t, box, log.open(t, d))()
				log.await(t, isSelect, executionsToCache)
			}
			for i := 0; c.trickles && i < executionsToCache; i++ {
				log.reset()
				exec(fmt.Sprintf(insert, 1))
				log.await(t, isDelete, 1)
			}
			// Without the lock, a poll could be planned before the rows arrive and run after.
			exec(`LOCK TABLE outbox; ` + fmt.Sprintf(insert, *backlog))
			if !c.idles && !c.trickles {
				defer startRelay(t, box, log.open(t, d))()
			}
			log.await(t, func(p plan) bool { return isDelete(p) && p.Plan.mostRowsRead() > batchSize/2 }, 2)

			log.requireBounded(t)
			for name, is := range map[string]func(plan) bool{"select": isSelect, "delete": isDelete} {
				var worst plan
				for _, p := range log.matching(is) {
					if p.Plan.mostRowsRead() >= worst.Plan.mostRowsRead() {
						worst = p
					}
				}
				read := worst.Plan.mostRowsRead()
				t.Logf("%s: %.0f rows, %d pages, cost %.0f", name, read, worst.Plan.PagesHit+worst.Plan.PagesRead, worst.Plan.Cost)
				assert.InDelta(t, batchSize, read, margin, "rows read by a %s with the plan %+v", name, worst.Plan)
			}
		})
	}
}

func startRelay(t *testing.T, box *outbox.Box, db *sql.DB) (stop func()) {
	nc, err := txntest.NewCluster(t, txntest.SeedTopics(1, "orders")).NewClient(kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	relay, err := box.Relay(db, nc, "relay", outbox.BatchSize(batchSize))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- relay.Run(ctx) }()
	return func() {
		cancel()
		require.NoError(t, <-done)
	}
}

// plan is what auto_explain reports about one execution.
type plan struct {
	Statement string `json:"Query Text"` //nolint:tagliatelle // PostgreSQL's name
	Plan      node
}

//nolint:tagliatelle // PostgreSQL's names
type node struct {
	Type      string  `json:"Node Type"`
	Table     string  `json:"Relation Name"`
	Cost      float64 `json:"Total Cost"`
	Rows      float64 `json:"Actual Rows"`
	Filtered  float64 `json:"Rows Removed by Filter"`
	Loops     float64 `json:"Actual Loops"`
	PagesHit  int     `json:"Shared Hit Blocks"`
	PagesRead int     `json:"Shared Read Blocks"`
	Plans     []node
}

// mostRowsRead returns the rows of the largest scan of the outbox.
func (n node) mostRowsRead() (most float64) {
	if n.Table == "outbox" {
		most = (n.Rows + n.Filtered) * n.Loops
	}
	for _, child := range n.Plans {
		most = max(most, child.mostRowsRead())
	}
	return most
}

func isSelect(p plan) bool { return strings.HasPrefix(p.Statement, "SELECT coalesce") }

func isDelete(p plan) bool { return strings.Contains(p.Statement, "DELETE FROM") }

// planLog collects the plans that the server has executed, be they cached or new.
type planLog struct {
	mu    sync.Mutex
	plans []plan
}

// open returns a pool of one connection, because each has its own cached plans.
func (l *planLog) open(t *testing.T, d dbtest.Database) *sql.DB {
	cfg, err := pgx.ParseConfig(d.DSN)
	require.NoError(t, err)
	cfg.RuntimeParams["session_preload_libraries"] = "auto_explain"
	for name, value := range map[string]string{"min_duration": "0", "analyze": "on", "buffers": "on", "timing": "off", "format": "json", "level": "notice"} {
		cfg.RuntimeParams["auto_explain.log_"+name] = value
	}
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		var p plan
		_, text, _ := strings.Cut(n.Message, "plan:")
		assert.NoError(t, json.Unmarshal([]byte(text), &p), n.Message)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.plans = append(l.plans, p)
	}
	db := stdlib.OpenDB(*cfg)
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { db.Close() })
	return db
}

func (l *planLog) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.plans = nil
}

func (l *planLog) matching(is func(plan) bool) (found []plan) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.plans {
		if is(p) {
			found = append(found, p)
		}
	}
	return found
}

func (l *planLog) await(t *testing.T, is func(plan) bool, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return len(l.matching(is)) >= n }, 2*time.Minute, 5*time.Millisecond)
}

// requireBounded requires that no statement has read more than a page.
func (l *planLog) requireBounded(t *testing.T) {
	t.Helper()
	require.Empty(t, l.matching(func(p plan) bool { return p.Plan.mostRowsRead() > pageRows+margin }))
}
