package txnsession_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// withLog gives k a netclient with a log.
func (k *kit) withLog() *testkit.Log {
	log := new(testkit.Log)
	k.nc = k.client(kgo.WithLogger(log))
	return log
}

// produceTo writes a record to partition 0 without a promise.
func (k *kit) produceTo(ctx context.Context, s *txnsession.Session, value string) {
	k.Helper()
	k.producerFor(s).Produce(ctx, k.newRecord(value), nil)
}

func (k *kit) producerFor(s *txnsession.Session) *producer.Producer {
	k.Helper()
	out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, err)
	return out
}

// newRecord returns a record for partition 0.
func (k *kit) newRecord(value string) *kgo.Record {
	return &kgo.Record{Topic: k.Topic, Value: []byte(value)}
}

var errDeclined = errors.New("the card was declined")

// failedRequest returns the context of a Do that has failed.
func (k *kit) failedRequest(ctx context.Context, p *txnsession.Pool) (late context.Context) {
	k.Helper()
	err := p.Do(ctx, func(ctx context.Context, _ *txnsession.Session) error {
		late = context.WithoutCancel(ctx) //nolint:fatcontext // it outlives Do on purpose
		return errDeclined
	})
	require.ErrorIs(k, err, errDeclined)
	return late
}

func TestLateWorkStaysOutOfTheNextRequest(t *testing.T) {
	for name, fail := range map[string]func(cancel func()) error{
		"error":    func(func()) error { return errDeclined },
		"panic":    func(func()) error { panic("bug") },
		"canceled": func(cancel func()) error { cancel(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				log := k.withLog()
				p := k.pool(1)
				canceled, handle := k.leftBehind(p, fail)
				late := context.WithoutCancel(canceled)
				require.NoError(t, p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
					handle.Produce(late, k.newRecord("late, and first"), nil)
					k.produceTo(ctx, s, "a")
					handle.Produce(canceled, k.newRecord("late, and canceled"), nil)
					handle.TryProduce(late, k.newRecord("late"), nil)
					require.ErrorIs(t, handle.ProduceSync(late, k.newRecord("late, with a result")).FirstErr(), txnsession.ErrState)
					require.ErrorIs(t, k.sendOffsets(late, s), txnsession.ErrState)
					require.ErrorIs(t, s.Commit(late), txnsession.ErrState)
					require.ErrorIs(t, s.Abort(late), txnsession.ErrState)
					require.ErrorIs(t, preparing(s)(late), txnsession.ErrState)
					k.produceTo(t.Context(), s, "b") // a context from no Do is accepted
					return nil
				}))

				require.NoError(t, p.Do(late, func(context.Context, *txnsession.Session) error {
					handle.Produce(late, k.newRecord("late, in a follow-up"), nil)
					return nil
				}))
				s := k.acquire(p)
				require.NoError(t, s.Begin(k.Ctx()))
				handle.Produce(late, k.newRecord("late, after Acquire"), nil)
				require.NoError(t, s.Commit(k.Ctx()))

				require.Equal(t, []string{"a", "b"}, k.committed())
				require.Len(t, log.Lines("ERROR a record without a promise was dropped: its producer and context are from a Pool.Do that has failed"), 1)
			})
		})
	}
}

// leftBehind runs a Do whose function returns the result of end, and recovers from its panic. It returns what a
// goroutine of that Do would still have: the context, which is canceled by then, and the producer.
func (k *kit) leftBehind(p *txnsession.Pool, end func(cancel func()) error) (late context.Context, handle *producer.Producer) {
	ctx, cancel := context.WithCancel(k.Ctx())
	defer cancel()
	defer func() { _ = recover() }()
	_ = p.Do(ctx, func(ctx context.Context, s *txnsession.Session) error {
		late = ctx //nolint:fatcontext // it outlives Do on purpose
		handle = k.producerFor(s)
		return end(cancel)
	})
	return late, handle
}

func TestRetryMayUseTheContextOrTheProducerOfAFailedDo(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		debit := k.newRecord("debit")
		var kept *producer.Producer
		require.ErrorIs(t, p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			kept = k.producerFor(s)
			require.NoError(t, kept.ProduceSync(ctx, debit).FirstErr())
			return errDeclined
		}), errDeclined)
		ofAnotherFailure := k.failedRequest(k.Ctx(), p)

		require.NoError(t, p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			out := k.producerFor(s)
			again, err := producer.For(s)
			require.NoError(t, err)
			require.Same(t, out, again)
			out.Produce(debit.Context, debit, nil)
			kept.Produce(ctx, k.newRecord("credit"), nil)
			kept.Produce(ofAnotherFailure, k.newRecord("audit"), nil)
			return nil
		}))
		require.Equal(t, []string{"debit", "credit", "audit"}, k.committed())
	})
}

func TestContextAndProducerOfACommittedDoStayUsable(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		canceled, handle := k.leftBehind(p, func(func()) error { return nil })
		followUp := context.WithoutCancel(canceled)
		require.NoError(t, p.Do(k.Ctx(), func(_ context.Context, s *txnsession.Session) error {
			handle.Produce(followUp, k.newRecord("receipt"), nil)
			return k.sendOffsets(followUp, s)
		}))
		require.Equal(t, []string{"receipt"}, k.committed())
	})
}

func TestSessionAcceptsAFailedContextOnlyDuringTheLoanThatWasGivenIt(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		first := k.failedRequest(k.Ctx(), p)
		derived := k.failedRequest(first, p)
		unrelated := k.failedRequest(k.Ctx(), p)
		var released *txnsession.Session
		require.NoError(t, p.Do(derived, func(_ context.Context, s *txnsession.Session) error {
			released = s
			require.NoError(t, k.sendOffsets(derived, s))
			require.NoError(t, k.sendOffsets(first, s))
			require.ErrorIs(t, k.sendOffsets(unrelated, s), txnsession.ErrState)
			return nil
		}))
		require.ErrorIs(t, released.Begin(derived), txnsession.ErrState)
	})
}

// flushFunc is a participant that produces during Commit.
type flushFunc struct{ flush func(context.Context) }

func (f *flushFunc) Flush(ctx context.Context) error { f.flush(ctx); return nil }
func (*flushFunc) Discard(context.Context) error     { return nil }
func (*flushFunc) Settle(txnsession.Verdict)         {}

// Work that follows a request may borrow a session with that request's context.
func TestContextOfEndedDoMayBorrowAgain(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		p := k.pool(1)
		late := k.failedRequest(k.Ctx(), p)
		require.NoError(t, p.Do(late, func(ctx context.Context, s *txnsession.Session) error {
			k.produceTo(ctx, s, "do")
			_, err := s.Enlist(&flushFunc{func(ctx context.Context) { k.produceTo(ctx, s, "flush") }}, txnsession.PhaseWork)
			return err
		}))

		canceled, kept := k.leftBehind(p, func(func()) error { return errDeclined })
		late = context.WithoutCancel(canceled)
		s, err := p.Acquire(late)
		require.NoError(t, err)
		require.NoError(t, s.Begin(late))
		k.produceTo(late, s, "acquire")
		require.ErrorIs(t, kept.ProduceSync(late, k.newRecord("late, in a follow-up")).FirstErr(), txnsession.ErrState)
		require.NoError(t, s.Commit(late))

		plain := k.begun("plain")
		k.produceTo(late, plain, "another session")
		require.NoError(t, plain.Commit(late))

		require.Equal(t, []string{"do", "flush", "acquire", "another session"}, k.committed())
		require.Empty(t, log.Lines(""))
	})
}

// Such a record may be a leaked goroutine's, or that of a retry which has kept the producer.
func TestLateRecordFailsAnAcquireThatContinuesItsRequest(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		canceled, kept := k.leftBehind(p, func(func()) error { return errDeclined })
		late := context.WithoutCancel(canceled)
		s, err := p.Acquire(late)
		require.NoError(t, err)
		require.NoError(t, s.Begin(late))
		kept.Produce(late, k.newRecord("retried"), nil)
		err = s.Commit(late)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
		require.ErrorContains(t, err, "a Pool.Do that has failed")
		require.NoError(t, s.Abort(late))
		p.Release(s)

		s = k.acquire(p)
		require.NoError(t, s.Begin(k.Ctx()))
		kept.Produce(late, k.newRecord("leaked"), nil)
		k.produceTo(k.Ctx(), s, "unrelated")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"unrelated"}, k.committed())
	})
}

func TestNestedDoKeepsTheOuterRequest(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(2)
		require.NoError(t, p.Do(k.Ctx(), func(ctx context.Context, outer *txnsession.Session) error {
			k.failedRequest(ctx, p) // so that the two sessions are at different requests
			k.produceTo(k.failedRequest(ctx, p), outer, "outer")
			return nil
		}))
		require.Equal(t, []string{"outer"}, k.committed())
	})
}

func TestDoReportsTheOutcomeOfFunctionThatEndsTheTransaction(t *testing.T) {
	type function = func(context.Context, *kit, *txnsession.Session) error
	commit := func(ctx context.Context, _ *kit, s *txnsession.Session) error { return s.Commit(ctx) }
	abort := func(ctx context.Context, _ *kit, s *txnsession.Session) error { return s.Abort(ctx) }
	begin := func(ctx context.Context, _ *kit, s *txnsession.Session) error { return s.Begin(ctx) }
	closeSession := func(ctx context.Context, _ *kit, s *txnsession.Session) error { return s.Close(ctx) }
	fail := func(context.Context, *kit, *txnsession.Session) error { return errDeclined }
	commitInDoubt := func(_ context.Context, k *kit, s *txnsession.Session) error {
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Delay, Delay: 2 * time.Second, Times: 1})
		require.True(k, txnsession.IsOutcomeUnknown(s.Commit(k.Within(time.Second))))
		return nil
	}
	isNil := func(err error) bool { return err == nil }
	isPlain := func(err error) bool { return err == errDeclined } //nolint:errorlint // Do returns the function's own error
	forbidsRetry := func(err error) bool {
		return errors.Is(err, errDeclined) && txnsession.IsOutcomeUnknown(err) && !txnsession.NeverSent(err) && !txnsession.IsNotCommitted(err)
	}
	for name, tc := range map[string]struct {
		steps       []function
		isRight     func(error) bool
		isCommitted bool
	}{
		"commit":                   {[]function{commit}, isNil, true},
		"commit and close":         {[]function{commit, closeSession}, isNil, true},
		"commit and fail":          {[]function{commit, fail}, forbidsRetry, true},
		"commit, begin and fail":   {[]function{commit, begin, fail}, forbidsRetry, true},
		"commit in doubt":          {[]function{commitInDoubt}, isNil, true},
		"commit in doubt and fail": {[]function{commitInDoubt, fail}, forbidsRetry, true},
		"abort":                    {[]function{abort}, txnsession.IsNotCommitted, false},
		"abort and fail":           {[]function{abort, fail}, isPlain, false},
		"close and fail":           {[]function{closeSession, fail}, isPlain, false},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				p := k.pool(1)
				err := p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
					err := k.producing("order")(ctx, s)
					for i := 0; i < len(tc.steps) && err == nil; i++ {
						err = tc.steps[i](ctx, k, s)
					}
					return err
				})
				require.True(t, tc.isRight(err), "%v", err)

				require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
				require.Same(t, errDeclined, p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error { return fail(ctx, k, s) }))
				want := []string{"next"}
				if tc.isCommitted {
					want = []string{"order", "next"}
				}
				require.Equal(t, want, k.committed())
			})
		})
	}
}

// panicOnce is a hook that panics once, at the event that it names.
type panicOnce struct{ at atomic.Pointer[string] }

func (h *panicOnce) check(event string) {
	if at := h.at.Load(); at != nil && *at == event && h.at.CompareAndSwap(at, nil) {
		panic("bug")
	}
}

func (h *panicOnce) OnStateChange(c txnsession.StateChange)                    { h.check(c.To.String()) }
func (h *panicOnce) OnTxnEnd(string, txnsession.Verdict, time.Duration, error) { h.check("end") }
func (h *panicOnce) OnCommit(string, time.Duration, error)                     { h.check("commit") }

func TestPoolKeepsItsSessionAfterHookHasPanicked(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		hook := new(panicOnce)
		k.nc = k.client(netclient.WithHooks(hook))
		p := k.pool(1)
		for _, event := range []string{"in_transaction", "end", "ready", "commit"} {
			hook.at.Store(&event)
			require.PanicsWithValue(t, "bug", func() { _ = p.Do(k.Ctx(), k.producing(event)) }, event)
			require.NoError(t, p.Do(k.Ctx(), k.producing("next")), event)
		}
		require.Equal(t, []string{"next", "end", "next", "ready", "next", "commit", "next"}, k.committed())
	})
}

func TestFullPoolIsLoggedEachMinute(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		p := k.pool(1)
		s := k.acquire(p)
		_, err := p.Acquire(k.Within(59 * time.Second))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Empty(t, log.Lines(""))

		served := make(chan int, 3)
		for i := range cap(served) {
			go func() {
				s, _ := p.Acquire(t.Context())
				served <- i
				p.Release(s)
			}()
			time.Sleep(25 * time.Second) // the bubble's clock
		}
		time.Sleep(55 * time.Second) // the bubble's clock
		synctest.Wait()
		require.Len(t, log.Lines("1 of 1 sessions are acquired and not released"), 2)

		p.Release(s)
		require.Equal(t, []int{0, 1, 2}, []int{<-served, <-served, <-served}, "the callers keep their places")
		time.Sleep(5 * time.Minute) // the bubble's clock
		require.Len(t, log.Lines(""), 2)
	})
}

// docs/transactions.md advises waiting for goroutines before the function returns.
func TestGoroutineThatOutlivesDoJoinsTheNextRequest(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		pool, err := txnsession.NewPool(e.Client, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))
		produced := make(chan struct{})
		require.NoError(t, pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.For(s)
			go func() {
				defer close(produced)
				time.Sleep(time.Second) // the bubble's clock
				p.Produce(ctx, bubble.Order("tea"), nil)
			}()
			if isFollowed {
				<-produced
			}
			return err
		}))
		require.ErrorIs(t, pool.Do(t.Context(), func(context.Context, *txnsession.Session) error {
			<-produced
			return bubble.ErrDown
		}), bubble.ErrDown)
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}
