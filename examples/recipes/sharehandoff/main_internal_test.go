package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func newRecipe(t *testing.T) recipetest.Recipe { return recipeWith(store(t.TempDir())) }

func recipeWith(db store) recipetest.Recipe {
	return recipetest.Recipe{
		Work: func(ctx context.Context, p *recipetest.Process) error {
			return runWorker(ctx, p.Client, p.Committer, db, p.Name, func(ctx context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
				if err := p.Serve(); err != nil {
					return nil, err
				}
				return billOrder(ctx, order)
			})
		},
		Commit: func(ctx context.Context, p *recipetest.Process) error {
			runCommitter(ctx, p.Committer, db)
			return nil
		},
	}
}

func TestMain(m *testing.M) { recipetest.Main(m) }

func TestEachOrderIsBilledOnceIf(t *testing.T) {
	recipetest.CheckGuarantees(t, newRecipe)
	recipetest.CheckHandler(t, newRecipe)
}

func TestWorkerExitsIfItsClaimLogIsDeleted(t *testing.T) { recipetest.CheckLostClaimLog(t, newRecipe) }

func TestEachOrderIsBilledOnceIfTheStoreIsDownForAnHour(t *testing.T) {
	dir := t.TempDir()
	recipetest.Play(t, func(*testing.T) recipetest.Recipe { return recipeWith(store(dir)) }, func(s *recipetest.Scene) {
		w := s.StartBusy()
		require.NoError(s.T, os.Remove(dir))
		s.Order(9)
		bubble.Pass(time.Hour)
		require.Len(s.T, s.Records("bills"), 3)
		require.NoError(s.T, os.Mkdir(dir, 0o700))
		s.RequireBilledAfter(recipetest.Moment, w)
		require.NoError(s.T, os.Remove(dir), "the store is empty")
	})
}

// Each transaction times out five times, which would use up the deliveries of a record that is released.
func TestEachOrderIsBilledOnceIfTheCommitterIsDownForAnHour(t *testing.T) {
	db := store(t.TempDir())
	recipe := recipeWith(db)
	commit := recipe.Commit
	recipe.Commit = func(ctx context.Context, p *recipetest.Process) error {
		<-time.After(time.Hour)
		return commit(ctx, p)
	}
	recipetest.Play(t, func(*testing.T) recipetest.Recipe { return recipe }, func(s *recipetest.Scene) {
		w := s.StartWorker("biller")
		s.Order(9)
		s.RequireBilledAfter(time.Hour+recipetest.Moment, w)
		pending, err := db.pending()
		require.NoError(s.T, err)
		require.Empty(s.T, pending)
	})
}

// If each start aborted its predecessor's transaction, the orders would use up their deliveries.
func TestRestartsWithoutACommitterLoseNoOrder(t *testing.T) {
	recipe := recipeWith(store(t.TempDir()))
	recipe.Commit = nil
	recipetest.Play(t, func(*testing.T) recipetest.Recipe { return recipe }, func(s *recipetest.Scene) {
		s.Order(9)
		for range 6 {
			w := s.StartWorker("biller")
			bubble.Pass(10 * time.Second)
			require.NoError(s.T, w.Stop())
		}
		s.RequireBilledAfter(0)
	})
}

func TestDamagedFileInTheStoreHoldsUpNoOtherTransaction(t *testing.T) {
	db := store(t.TempDir())
	require.NoError(t, os.WriteFile(filepath.Join(string(db), "0.txn"), nil, 0o600))
	recipetest.Play(t, func(*testing.T) recipetest.Recipe { return recipeWith(db) }, func(s *recipetest.Scene) { s.StartBusy() })
	_, err := db.pending()
	require.ErrorContains(t, err, "0.txn")
}

func TestMainPreparesOrCommitsUntilItIsInterrupted(t *testing.T) {
	e := recipetest.New(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	e.Write("orders", "ann", "tea")
	dir := t.TempDir()
	args := []string{"-brokers", strings.Join(e.ListenAddrs(), ","), "-store", dir}
	awaitSaved := func() {
		require.Eventually(t, func() bool {
			pending, _ := store(dir).pending()
			return len(pending) == 1
		}, time.Minute, 10*time.Millisecond)
	}
	recipetest.RunMain(t, main, awaitSaved, append(args, "-name", "biller-a")...)
	recipetest.RunMain(t, main, func() { e.Await("bills", 1) }, append(args, "-committer")...)
	require.Equal(t, []string{"tea"}, e.Values("bills"))
}
