package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func newRecipe(*testing.T) recipetest.Recipe {
	return recipetest.Recipe{Work: func(ctx context.Context, p *recipetest.Process) error {
		return run(ctx, p.Client, p.Connection, p.Name, func(ctx context.Context, order *kgo.Record) (*kgo.Record, error) {
			if err := p.Serve(); err != nil {
				return nil, err
			}
			return billOrder(ctx, order)
		})
	}}
}

func TestMain(m *testing.M) { recipetest.Main(m) }

func TestEachOrderIsBilledOnceIf(t *testing.T) {
	recipetest.CheckGuarantees(t, newRecipe)
	recipetest.CheckHandler(t, newRecipe)
}

func TestWorkerReportsAnUnknownOutcomeAndItsSuccessorBillsOnce(t *testing.T) {
	recipetest.Play(t, newRecipe, func(s *recipetest.Scene) {
		w := s.StartBusy()
		lost := w.Network.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter, Times: faultnet.Forever})
		s.Order(1)
		require.NoError(s.T, lost.WaitHits(s.T.Context(), 2))
		w.Network.DownAll()
		require.True(s.T, txnsession.IsOutcomeUnknown(w.Stop()))
		s.RequireBilledAfter(recipetest.Moment, s.StartWorker("biller"))
	})
}

// The zombie has lost its partitions when its work ends, and the other worker has billed its orders.
func TestZombieCommitsNothingAndRejoins(t *testing.T) {
	recipetest.Play(t, newRecipe, func(s *recipetest.Scene) {
		zombie := s.StartBusy()
		resume := make(chan struct{})
		s.SetService(func() error { <-resume; return nil })
		s.Order(1)
		bubble.Pass(time.Second)
		s.SetService(nil)
		zombie.Network.DownAll()
		other := s.StartWorker("other")
		s.RequireBilledAfter(recipetest.Moment, other)

		zombie.Network.UpAll()
		close(resume)
		s.RequireBilledAfter(recipetest.Moment, zombie, other)
		require.NoError(s.T, other.Stop())
		s.Order(9)
		s.RequireBilledAfter(recipetest.Moment, zombie)
	})
}

func TestMainBillsUntilItIsInterrupted(t *testing.T) {
	e := recipetest.New(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	e.Write("orders", "ann", "tea")
	recipetest.RunMain(t, main, func() { e.Await("bills", 1) }, "-brokers", strings.Join(e.ListenAddrs(), ","), "-name", "biller-a")
	require.Equal(t, []string{"tea"}, e.Values("bills"))
}
