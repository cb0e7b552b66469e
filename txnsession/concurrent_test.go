package txnsession_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Many goroutines make any calls. One Commit or Abort wins, its equals join it, and
// everything out of place gets a state error.
func TestCallsFromManyGoroutines(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		w := &part{}
		var begun, ended atomic.Int64
		var wg sync.WaitGroup
		for g := range 32 {
			wg.Go(func() {
				rng := rand.New(rand.NewPCG(uint64(g), 1))
				for range 300 {
					var err error
					switch rng.IntN(5) {
					case 0:
						if err = s.Begin(k.Ctx()); err == nil {
							begun.Add(1)
						}
					case 1, 2:
						_, err = s.Enlist(w, txnsession.PhaseSend)
					case 3:
						if err = s.Commit(k.Ctx()); err == nil {
							ended.Add(1)
						}
					case 4:
						if err = s.Abort(k.Ctx()); err == nil {
							ended.Add(1)
						}
					}
					if err != nil && !errors.Is(err, txnsession.ErrState) {
						t.Errorf("an error that is no state error: %v", err)
					}
				}
			})
		}
		wg.Wait()
		require.Positive(t, begun.Load())
		require.GreaterOrEqual(t, ended.Load(), begun.Load()-1)
		if s.State() == txnsession.StateInTransaction {
			require.NoError(t, s.Abort(k.Ctx()))
		}
		require.Equal(t, txnsession.StateReady, s.State())
	})
}

// A concurrent Commit joins the running one. If the first one's context is canceled, the second
// continues.
func TestCommitJoinsARunningOne(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		held := k.inject(kmsg.EndTxn, faultnet.Delay, 1, 0)
		ctx, cancel := context.WithCancel(context.Background())
		first, second := make(chan error, 1), make(chan error, 1)
		go func() { first <- s.Commit(ctx) }()
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		go func() { second <- s.Commit(k.Ctx()) }()
		require.ErrorIs(t, s.Abort(k.Ctx()), txnsession.ErrState)
		cancel()
		require.True(t, txnsession.IsOutcomeUnknown(<-first))
		held.Release()
		require.NoError(t, <-second)
		require.Equal(t, []string{"r"}, k.committed())
	})
}

// preparing starts a Prepare that blocks until stop is called and then fails. A
// concurrent Commit neither joins it nor is rejected.
func (k *kit) preparing(s *txnsession.Session, w *rawWriter) (stop func()) {
	flushing := make(chan struct{})
	w.flush = interrupted(func() { close(flushing) })
	ctx, cancel := context.WithCancel(context.Background())
	prepared := make(chan error, 1)
	go func() {
		_, err := s.Prepare(ctx)
		prepared <- err
	}()
	<-flushing
	return func() {
		cancel()
		require.True(k, txnsession.NeverSent(<-prepared))
	}
}

// Two Commits that begin before either gets the slot both report success.
func TestCommitsThatWaitTogether(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		stop := k.preparing(s, w)
		first, second := queue(k.Ctx(), s.Commit), queue(k.Ctx(), s.Commit)
		stop()
		require.NoError(t, <-first)
		require.NoError(t, <-second)
		require.Equal(t, 1, k.Requests(kmsg.EndTxn))
		require.Equal(t, []string{"r"}, k.committed())
	})
}

// Nor may one of them say that nothing was sent while the other's commit is on its way.
func TestInterruptedCommitsThatWaitTogether(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		stop := k.preparing(s, w)
		held := k.inject(kmsg.EndTxn, faultnet.Delay, 1, 0)
		ctx, cancel := context.WithCancel(context.Background())
		first, second := queue(ctx, s.Commit), queue(ctx, s.Commit)
		stop()
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		cancel()
		for _, err := range []error{<-first, <-second} {
			require.ErrorIs(t, err, context.Canceled)
			require.True(t, txnsession.IsOutcomeUnknown(err) && !txnsession.NeverSent(err), "%v", err)
		}
		held.Release()
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"r"}, k.committed())
	})
}

// An Abort that waits behind a commit on its way does not know the commit's outcome.
func TestAbortThatWaitsBehindACommit(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		stop := k.preparing(s, w)
		held := k.inject(kmsg.EndTxn, faultnet.Delay, 1, 0)
		ctx, cancel := context.WithCancel(context.Background())
		committed, aborted := queue(k.Ctx(), s.Commit), queue(ctx, s.Abort)
		stop()
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		cancel()
		err := <-aborted
		held.Release()
		require.ErrorIs(t, err, context.Canceled)
		if <-committed == nil { // else the Abort came first
			require.False(t, txnsession.IsNotCommitted(err), "%v", err)
			require.Equal(t, []string{"r"}, k.committed())
		}
	})
}

// An Abort drops what a participant holds, also where the session knows of no work yet. A
// Commit that waited behind it must not take that for an empty transaction.
func TestCommitThatWaitsBehindAnAbort(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		w := k.writer(s)
		_, err := s.Enlist(w, txnsession.PhaseSend)
		require.NoError(t, err)
		dropped := false
		w.discard = func(context.Context) error { dropped = true; return nil }
		stop := k.preparing(s, w)
		aborted, committed := queue(k.Ctx(), s.Abort), queue(k.Ctx(), s.Commit)
		stop()
		require.NoError(t, <-aborted)
		err = <-committed
		require.Equal(t, dropped, errors.Is(err, txnsession.ErrState), "%v", err)
	})
}

// A Commit that waits while Initialize finds out what became of the one before returns what
// that has found.
func TestCommitDuringInitialize(t *testing.T) {
	for name, c := range map[string]struct {
		fault faultnet.Action
		want  func(error) bool
	}{
		"committed": {faultnet.CutAfter, func(err error) bool { return err == nil }},
		"aborted":   {faultnet.CutBefore, txnsession.IsNotCommitted},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "r")
				k.leaveUnresolved(s, c.fault)
				requested := k.inject(kmsg.DescribeTransactions, faultnet.Delay, 1, 0)
				initialized := make(chan error, 1)
				go func() { initialized <- s.Initialize(k.Ctx()) }()
				require.NoError(t, requested.WaitHits(k.Ctx(), 1))
				committed := queue(k.Ctx(), s.Commit)
				requested.Release()
				require.NoError(t, <-initialized)
				err := <-committed
				require.True(t, c.want(err), "%v", err)
				require.True(t, err == nil || errors.Is(err, txnsession.ErrState), "%v", err)
			})
		})
	}
}

// Outcome may be called while another goroutine prepares or commits.
func TestOutcomeDuringOtherCalls(t *testing.T) {
	test := func(t *testing.T, k *kit) {
		beside := func(s *txnsession.Session, call func()) {
			ctx, cancel := context.WithCancel(k.Ctx())
			requested := k.Requests(kmsg.DescribeTransactions)
			var querying sync.WaitGroup
			querying.Go(func() {
				for ctx.Err() == nil {
					_, _ = s.Outcome(ctx)
				}
			})
			require.Eventually(t, func() bool { return k.Requests(kmsg.DescribeTransactions) > requested+2 }, time.Minute, time.Millisecond, "Outcome queries the coordinator")
			call()
			cancel()
			querying.Wait()
		}
		s, _ := k.open("id", "r")
		var p txnsession.PreparedTxn
		beside(s, func() {
			var err error
			p, err = s.Prepare(k.Ctx())
			require.NoError(t, err)
		})
		r := k.resume(p)
		beside(r, func() { require.NoError(t, r.Commit(k.Ctx())) })
	}
	for name, version := range map[string]int16{"TV2": 2, "TV0": 0} {
		t.Run(name, func(t *testing.T) {
			onRealClock(t, "a goroutine that never pauses would stop the clock of a bubble", test, txntest.TransactionVersion(version))
		})
	}
}
