package main

import (
	"context"
	"database/sql"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { recipetest.Main(m) }

// open returns a store whose calls never wait for a lock of SQLite, which would stop a bubble's clock.
func open(t *testing.T, path string) store {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(10000)&_pragma=synchronous(off)")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	db.SetMaxOpenConns(1)
	_, err = db.ExecContext(t.Context(), schema)
	require.NoError(t, err)
	return store{db}
}

// insert is the statement on the recipe's page.
func insert(t *testing.T, db store, writer, lines string) {
	_, err := db.ExecContext(t.Context(), `INSERT INTO batches (writer, lines) VALUES ($1, $2)`, writer, lines)
	require.NoError(t, err)
}

// newProcess does what main does, with the default timeout.
func newProcess(nc *netclient.Client, db store, name string) (process, error) {
	pool, err := txnsession.NewPool(nc, name, 4, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return process{}, err
	}
	committer, err := txnsession.NewCommitter(nc)
	return process{name: name, db: db, nc: nc, pool: pool, committer: committer}, err
}

func runWriter(ctx context.Context, nc *netclient.Client, db store, name string) error {
	p, err := newProcess(nc, db, name)
	if err != nil {
		return err
	}
	return p.run(ctx, p.writeDue)
}

func runCommitter(ctx context.Context, nc *netclient.Client, db store, name string) error {
	p, err := newProcess(nc, db, name)
	if err != nil {
		return err
	}
	return p.run(ctx, p.commitPending, p.redoAborted)
}

func newRecipe(t *testing.T) recipetest.Recipe {
	db := open(t, filepath.Join(t.TempDir(), "batches.db"))
	return recipeWith(t, db, db)
}

// recipeWith returns the recipe with the store that its processes use, and the one that gets the new batches.
func recipeWith(t *testing.T, db, input store) recipetest.Recipe {
	return recipetest.Recipe{
		Work: func(ctx context.Context, p *recipetest.Process) error {
			return runWriter(ctx, p.Client, db, p.Name)
		},
		Commit: func(ctx context.Context, p *recipetest.Process) error {
			return runCommitter(ctx, p.Client, db, p.Name)
		},
		Order: func(value string) { insert(t, input, "biller", value) },
	}
}

func TestEachBatchIsWrittenOnceIf(t *testing.T) { recipetest.CheckGuarantees(t, newRecipe) }

func TestEachBatchIsWrittenOnceIfTheStoreIsDownForAnHour(t *testing.T) {
	for name, statement := range map[string]string{"from a save on": "SET txn = $1", "from a finish on": "SET txn = NULL"} {
		t.Run(name, func(t *testing.T) {
			withOutage := func(t *testing.T) recipetest.Recipe {
				path := filepath.Join(t.TempDir(), "batches.db")
				input := open(t, path)
				db := outage.Database(t, new(sqlite.Driver), "file:"+path+"?_pragma=busy_timeout(10000)", statement, time.Hour)
				db.SetMaxOpenConns(1)
				return recipeWith(t, store{db}, input)
			}
			recipetest.Play(t, withOutage, func(s *recipetest.Scene) {
				s.Order(9)
				s.RequireBilledAfter(time.Hour+recipetest.Moment, s.StartWorker("biller"))
			})
		})
	}
}

func TestMainPreparesOrCommitsUntilItIsInterrupted(t *testing.T) {
	e := recipetest.New(t, txntest.SeedTopics(1, "bills"))
	path := filepath.Join(t.TempDir(), "batches.db")
	db := open(t, path)
	insert(t, db, "writer-a", "tea\ncake")
	args := []string{"-brokers", strings.Join(e.ListenAddrs(), ","), "-store", path}
	awaitSaved := func() {
		require.Eventually(t, func() bool {
			pending, _ := db.pending(t.Context())
			return len(pending) == 1
		}, time.Minute, 10*time.Millisecond)
	}
	recipetest.RunMain(t, main, awaitSaved, append(args, "-name", "writer-a")...)
	recipetest.RunMain(t, main, func() { e.Await("bills", 2) }, append(args, "-name", "committer-a", "-committer")...)
	require.Equal(t, []string{"tea", "cake"}, e.Values("bills"))
}
