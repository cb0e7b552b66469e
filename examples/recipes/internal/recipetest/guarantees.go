package recipetest

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Moment is enough time for a worker to join its group and commit, even behind a predecessor that was killed.
const Moment = 90 * time.Second

// Recipe is a hand-written worker that writes one bill for each order.
type Recipe struct {
	// Work is a worker's process.
	Work func(context.Context, *Process) error
	// Commit is the committer's process, if the recipe has one.
	Commit func(context.Context, *Process) error
	// Order adds an order. If it is nil, the orders are the records of the topic orders, and Work calls Process.Serve.
	Order func(value string)
}

// Scene is a recipe on a cluster in memory, inside testing/synctest.
type Scene struct {
	*Env
	T *testing.T

	recipe Recipe
	orders []string

	mu      sync.Mutex
	service func() error // what each order's work does; nil if it succeeds immediately
}

// Play runs test with the recipe's committer, and without a worker yet.
func Play(t *testing.T, newRecipe func(*testing.T) Recipe, test func(*Scene)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		e := New(t, txntest.InMemory(), txntest.NumBrokers(3), txntest.SeedTopics(3, "orders", "bills", "bad-orders"))
		s := &Scene{Env: e, T: t, recipe: newRecipe(t)}
		if s.recipe.Commit != nil {
			s.start("committer", s.recipe.Commit)
		}
		test(s)
	})
}

// StartWorker starts a worker with a name.
func (s *Scene) StartWorker(name string) *Process { return s.start(name, s.recipe.Work) }

// Order adds n orders.
func (s *Scene) Order(n int) {
	for range n {
		value := strconv.Itoa(len(s.orders))
		s.orders = append(s.orders, value)
		if s.recipe.Order != nil {
			s.recipe.Order(value)
		} else {
			s.Write("orders", value, value)
		}
	}
}

// SetService sets what the work for each order does.
func (s *Scene) SetService(service func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.service = service
}

// RequireBilledAfter lets d pass, and checks that each order has one bill and that the workers are still running.
func (s *Scene) RequireBilledAfter(d time.Duration, workers ...*Process) {
	s.T.Helper()
	bubble.Pass(d)
	for _, w := range workers {
		require.False(s.T, w.HasExited(), "%s has exited", w.Name)
	}
	require.ElementsMatch(s.T, s.orders, s.Values("bills"))
}

// RequireNoOpenTransaction checks that nothing holds back the consumers of bills.
func (s *Scene) RequireNoOpenTransaction() {
	s.T.Helper()
	nc, err := s.NewClient()
	require.NoError(s.T, err)
	defer nc.Close()
	committer, err := txnsession.NewCommitter(nc)
	require.NoError(s.T, err)
	open, err := committer.Leftovers(s.T.Context(), "")
	require.NoError(s.T, err)
	require.Empty(s.T, open)
}

// CheckGuarantees tests what each page of a hand-written worker promises.
func CheckGuarantees(t *testing.T, newRecipe func(*testing.T) Recipe) {
	t.Helper()
	check(t, newRecipe, map[string]func(*Scene){
		"brokers are down for an hour from a write on":  func(s *Scene) { survivesBrokerOutage(s, kmsg.Produce) },
		"brokers are down for an hour from a commit on": func(s *Scene) { survivesBrokerOutage(s, kmsg.EndTxn) },
		"IDs expire":                       survivesExpiredIDs,
		"writes are rejected":              survivesRejectedWrites,
		"worker is killed":                 survivesAKill,
		"worker restarts during an outage": startsDuringAnOutage,
		"worker is stopped":                stopsCleanly,
		"worker is stopped offline":        stopsDuringAnOutage,
		"name is taken over":               exitsAfterATakeover,
	})
}

// CheckLostClaimLog tests that a share worker exits if its claim log is deleted.
func CheckLostClaimLog(t *testing.T, newRecipe func(*testing.T) Recipe) {
	t.Helper()
	Play(t, newRecipe, func(s *Scene) {
		w := s.StartBusy()
		_, err := kadm.NewClient(s.Client()).DeleteTopic(s.T.Context(), "ktxn-claims")
		require.NoError(s.T, err)
		s.Order(1)
		bubble.Pass(Moment)
		require.True(s.T, w.HasExited())
		require.ErrorIs(s.T, w.Stop(), shareconsumer.ErrClaimLogLost)
	})
}

// CheckHandler tests what the pages promise about the function that bills an order.
func CheckHandler(t *testing.T, newRecipe func(*testing.T) Recipe) {
	t.Helper()
	check(t, newRecipe, map[string]func(*Scene){
		"service is down for an hour":          survivesServiceOutage,
		"work outlasts locks and timeout":      survivesSlowWork,
		"order can never be billed":            deadLettersABadOrder,
		"order's transaction has been aborted": skipsAnAbortedOrder,
	})
}

func check(t *testing.T, newRecipe func(*testing.T) Recipe, tests map[string]func(*Scene)) {
	t.Helper()
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			Play(t, newRecipe, test)
		})
	}
}

// StartBusy returns the worker biller once it has billed some orders.
func (s *Scene) StartBusy() *Process {
	s.T.Helper()
	w := s.StartWorker("biller")
	s.Order(3)
	s.RequireBilledAfter(Moment, w)
	return w
}

func survivesBrokerOutage(s *Scene, from kmsg.Key) {
	w := s.StartBusy()
	s.SetService(func() error { <-time.After(time.Second); return nil }) // so that the input is written before the outage
	s.Order(9)
	outage.Brokers(s.T, s.Cluster, from, time.Hour)
	s.RequireBilledAfter(time.Hour+2*Moment, w)
}

func survivesExpiredIDs(s *Scene) {
	w := s.StartBusy()
	s.Advance(8 * 24 * time.Hour)
	bubble.Pass(Moment)
	s.Order(9)
	s.RequireBilledAfter(Moment, w)
}

// There are more failures than a share group has deliveries.
func survivesRejectedWrites(s *Scene) {
	w := s.StartBusy()
	rejected := w.rejectBills(20, kerr.InvalidRecord)
	s.Order(1)
	s.RequireBilledAfter(Moment, w)
	require.Equal(s.T, 20, rejected.Hits())
}

func survivesAKill(s *Scene) {
	w := s.StartBusy()
	// The broker applies the write. Its retry shows that the first attempt is over.
	written := w.Network.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.CutAfter, Times: faultnet.Forever})
	s.Order(9)
	require.NoError(s.T, written.WaitHits(s.T.Context(), 2))
	w.kill()
	s.RequireBilledAfter(Moment, s.StartWorker("biller"))
}

// A worker that hands off its transactions finds one that is saved, and that nobody can commit yet.
func startsDuringAnOutage(s *Scene) {
	w := s.StartBusy()
	s.SetService(func() error { <-time.After(time.Second); return nil }) // so that the input is written before the outage
	s.Order(9)
	outage.Brokers(s.T, s.Cluster, kmsg.EndTxn, Moment+outage.PastRetries)
	bubble.Pass(Moment)
	w.kill()
	s.RequireBilledAfter(outage.PastRetries+2*Moment, s.StartWorker("biller"))
}

func stopsCleanly(s *Scene) {
	w := s.StartBusy()
	s.Order(9)
	began := time.Now()
	require.NoError(s.T, w.Stop())
	require.Less(s.T, time.Since(began), 3*time.Second)
	bubble.Pass(2 * time.Second)
	s.RequireNoOpenTransaction()
	s.RequireBilledAfter(8*time.Second, s.StartWorker("biller")) // sooner than any session timeout
}

func stopsDuringAnOutage(s *Scene) {
	w := s.StartBusy()
	w.Network.DownAll()
	s.Order(9)
	bubble.Pass(5 * time.Second)
	began := time.Now()
	require.NoError(s.T, w.Stop())
	require.Less(s.T, time.Since(began), 30*time.Second, "Kubernetes' default grace period")
	s.RequireBilledAfter(Moment, s.StartWorker("biller"))
}

func exitsAfterATakeover(s *Scene) {
	first := s.StartBusy()
	second := s.StartWorker("biller")
	for i := 0; i < 20 && !first.HasExited(); i++ {
		bubble.Pass(5 * time.Second)
		s.Order(3)
	}
	require.True(s.T, first.HasExited())
	require.True(s.T, txnsession.IsFenced(first.Stop()))
	s.RequireBilledAfter(Moment, second)
}

func survivesServiceOutage(s *Scene) {
	workers := []*Process{s.StartBusy(), s.StartWorker("other")}
	s.SetService(bubble.FailingFor(time.Hour))
	s.Order(9)
	for range 10 { // each cut loses a share group's locks, twice as often as a record has deliveries
		bubble.Pass(time.Hour/10 - 2*time.Second)
		for _, w := range workers {
			w.Network.DownAll()
		}
		bubble.Pass(time.Second)
		for _, w := range workers {
			w.Network.UpAll()
		}
	}
	require.Len(s.T, s.Records("bills"), 3)
	s.RequireBilledAfter(Moment, workers...)
}

func survivesSlowWork(s *Scene) {
	w := s.StartBusy()
	calls := 0
	s.SetService(func() error {
		calls++
		<-time.After(11 * time.Minute)
		return nil
	})
	s.Order(1)
	s.RequireBilledAfter(12*time.Minute, w)
	require.Equal(s.T, 1, calls)
}

func deadLettersABadOrder(s *Scene) {
	w := s.StartBusy()
	s.Write("orders", "empty", "")
	s.Order(9)
	s.RequireBilledAfter(Moment, w)
	require.Len(s.T, s.Records("bad-orders"), 1)
}

func skipsAnAbortedOrder(s *Scene) {
	upstream := s.Client(kgo.TransactionalID("upstream"))
	require.NoError(s.T, errors.Join(
		upstream.BeginTransaction(),
		upstream.ProduceSync(s.T.Context(), &kgo.Record{Topic: "orders", Value: []byte("aborted")}).FirstErr(),
		upstream.EndTransaction(s.T.Context(), kgo.TryAbort),
	))
	s.StartBusy()
}
