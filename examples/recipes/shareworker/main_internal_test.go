package main

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func newRecipe(*testing.T) recipetest.Recipe {
	return recipetest.Recipe{Work: func(ctx context.Context, p *recipetest.Process) error {
		return run(ctx, p.Client, p.Name, func(ctx context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
			if err := p.Serve(); err != nil {
				return nil, err
			}
			return billOrder(ctx, order)
		})
	}}
}

// shareWorker is the recipe as a [bubble.Service].
func shareWorker(ctx context.Context, nc *netclient.Client) error {
	return run(ctx, nc, "biller", billOrder)
}

// billAfter returns a billFunc that fails for as long as call does.
func billAfter(call func() error) billFunc {
	return func(ctx context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
		if err := call(); err != nil {
			return nil, err
		}
		return billOrder(ctx, order)
	}
}

func TestMain(m *testing.M) { recipetest.Main(m) }

func TestEachOrderIsBilledOnceIf(t *testing.T) {
	recipetest.CheckGuarantees(t, newRecipe)
	recipetest.CheckHandler(t, newRecipe)
}

func TestWorkerExitsIfItsClaimLogIsDeleted(t *testing.T) { recipetest.CheckLostClaimLog(t, newRecipe) }

func TestBatchPassesAServiceThatFailsEveryOtherCall(t *testing.T) {
	recipetest.Play(t, newRecipe, func(s *recipetest.Scene) {
		calls := 0
		s.SetService(func() error {
			calls++
			if calls%2 == 0 {
				return bubble.ErrDown
			}
			return nil
		})
		s.Order(9)
		s.RequireBilledAfter(recipetest.Moment, s.StartWorker("biller"))
	})
}

func TestPackageExampleHasThisWorker(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	worker := regexp.MustCompile(`(?s)(// A billFunc .*)func main\(`).FindSubmatch(source)
	require.NotNil(t, worker)
	example, err := os.ReadFile("../../../shareconsumer/example_transaction_test.go")
	require.NoError(t, err)
	require.Contains(t, string(example), string(worker[1]))
}

func TestMainBillsUntilItIsInterrupted(t *testing.T) {
	e := recipetest.New(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	e.Write("orders", "ann", "tea")
	recipetest.RunMain(t, main, func() { e.Await("bills", 1) }, "-brokers", strings.Join(e.ListenAddrs(), ","), "-name", "biller-a")
	require.Equal(t, []string{"tea"}, e.Values("bills"))
}
