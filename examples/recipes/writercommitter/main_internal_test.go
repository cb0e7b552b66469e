package main

import (
	"context"
	"database/sql"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/outage"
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

func newRecipe(t *testing.T) recipetest.Recipe {
	db := open(t, filepath.Join(t.TempDir(), "batches.db"))
	return recipeWith(t, db, db)
}

// recipeWith returns the recipe with the store that its processes use, and the one that gets the new batches.
func recipeWith(t *testing.T, db, input store) recipetest.Recipe {
	return recipetest.Recipe{
		Work: func(ctx context.Context, p *recipetest.Process) error {
			return runWriter(ctx, p.Client, p.Committer, db, p.Name)
		},
		Commit: func(ctx context.Context, p *recipetest.Process) error {
			runCommitter(ctx, p.Committer, db)
			return nil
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

func withoutCommitter(t *testing.T) recipetest.Recipe {
	recipe := newRecipe(t)
	recipe.Commit = nil
	return recipe
}

func TestRestartedWriterCommitsWhatWasSavedWithoutACommitter(t *testing.T) {
	recipetest.Play(t, withoutCommitter, func(s *recipetest.Scene) {
		s.Order(3)
		w := s.StartWorker("biller")
		<-time.After(5 * time.Second)
		require.NoError(s.T, w.Stop())
		s.RequireBilledAfter(5*time.Second, s.StartWorker("biller"))
	})
}

func TestWriterThatIsStoppedBeforeItCanCommitLeavesWhatWasSaved(t *testing.T) {
	recipetest.Play(t, withoutCommitter, func(s *recipetest.Scene) {
		s.Order(3)
		w := s.StartWorker("biller")
		<-time.After(5 * time.Second)
		require.NoError(s.T, w.Stop())

		commits := s.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		w = s.StartWorker("biller")
		<-time.After(recipetest.Moment)
		require.False(s.T, w.HasExited())
		require.NoError(s.T, w.Stop())
		require.Positive(s.T, commits.Hits())
		commits.Remove()

		s.RequireBilledAfter(5*time.Second, s.StartWorker("biller"))
	})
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
	recipetest.RunMain(t, main, func() { e.Await("bills", 2) }, append(args, "-committer")...)
	require.Equal(t, []string{"tea", "cake"}, e.Values("bills"))
}
