package txnsession_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// Invariant 10: Close returns in time in every state, even if all brokers are dead. It aborts
// an open transaction, and leaves alone what is prepared, resumed or unresolved.
func TestCloseInEveryState(t *testing.T) {
	for _, c := range []struct {
		state  txnsession.State
		how    string
		reach  func(*testing.T, *kit) *txnsession.Session
		aborts bool
	}{
		{txnsession.StateUninitialized, "", func(_ *testing.T, k *kit) *txnsession.Session { return k.session("id") }, false},
		{txnsession.StateInitializing, "", func(t *testing.T, k *kit) *txnsession.Session {
			s := k.session("id")
			underWay(t, k, kmsg.InitProducerID, s.Initialize)
			return s
		}, false},
		{txnsession.StateReady, "", func(_ *testing.T, k *kit) *txnsession.Session { return k.ready("id") }, false},
		{txnsession.StateInTransaction, "", func(_ *testing.T, k *kit) *txnsession.Session { s, _ := k.open("id", "r"); return s }, true},
		{txnsession.StatePrepared, "", func(_ *testing.T, k *kit) *txnsession.Session { s, _ := k.prepared("id", "r"); return s }, false},
		{txnsession.StatePrepared, "resumed", func(_ *testing.T, k *kit) *txnsession.Session {
			_, p := k.prepared("id", "r")
			return k.resume(p)
		}, false},
		{txnsession.StateCommitting, "", func(t *testing.T, k *kit) *txnsession.Session {
			s, _ := k.open("id", "r")
			underWay(t, k, kmsg.EndTxn, s.Commit)
			return s
		}, false},
		{txnsession.StateCommitting, "unresolved", func(_ *testing.T, k *kit) *txnsession.Session {
			s, _ := k.open("id", "r")
			k.leaveUnresolved(s, faultnet.CutBefore)
			return s
		}, false},
		{txnsession.StateAborting, "unresolved", func(t *testing.T, k *kit) *txnsession.Session {
			s, _ := k.open("id", "r")
			require.Error(t, s.Abort(k.until(k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0), 1)))
			return s
		}, false},
		{txnsession.StateAbortableError, "", func(_ *testing.T, k *kit) *txnsession.Session {
			s, w := k.open("id", "r")
			w.txn.Fail(kerr.InvalidRecord)
			return s
		}, true},
		{txnsession.StateFatalError, "", func(t *testing.T, k *kit) *txnsession.Session {
			s, _ := k.open("id", "r")
			k.takeOver("id")
			require.Error(t, s.Commit(k.Ctx()))
			return s
		}, false},
		{txnsession.StateClosed, "", func(t *testing.T, k *kit) *txnsession.Session {
			s := k.ready("id")
			require.NoError(t, s.Close(k.Ctx()))
			return s
		}, false},
	} {
		t.Run(c.state.String()+" "+c.how, func(t *testing.T) {
			t.Parallel()
			onTV2(t, func(t *testing.T, dead *kit) {
				s := c.reach(t, dead)
				require.Equal(t, c.state, s.State())
				sent := dead.Requests(kmsg.EndTxn)
				dead.Net.DownAll()
				began := time.Now()
				var both sync.WaitGroup
				for range 2 {
					both.Go(func() { _ = s.Close(dead.Within(500 * time.Millisecond)) })
				}
				both.Wait()
				require.Less(t, time.Since(began), 5*time.Second, "Close is bounded by its context")
				require.Equal(t, txnsession.StateClosed, s.State())
				require.Equal(t, sent, dead.Requests(kmsg.EndTxn))
				require.ErrorIs(t, s.Begin(dead.Ctx()), txnsession.ErrClosed)
			})
			onTV2(t, func(t *testing.T, alive *kit) {
				s := c.reach(t, alive)
				sent := alive.Requests(kmsg.EndTxn)
				alive.Net.Reset()
				require.NoError(t, s.Close(alive.Ctx()))
				require.Equal(t, c.aborts, alive.Requests(kmsg.EndTxn) > sent)
				if c.state == txnsession.StatePrepared {
					require.Equal(t, "Ongoing", alive.describe("id").State, "the transaction is left as it is")
				}
			})
		})
	}
}

// underWay starts a call, and returns while its request of a key has no response. The test ends
// after the call.
func underWay(t *testing.T, k *kit, key kmsg.Key, call func(context.Context) error) {
	t.Helper()
	held := k.inject(key, faultnet.Delay, forever, 0)
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		_ = call(context.Background())
	}()
	t.Cleanup(func() {
		select {
		case <-returned:
		case <-time.After(20 * time.Second):
			t.Error("a call continued after Close")
		}
	})
	require.NoError(t, held.WaitHits(k.Ctx(), 1))
}

// Where there is nothing to wait for, a context that has ended is no error.
func TestCloseWithNothingToWaitFor(t *testing.T) {
	t.Parallel()
	onTV2(t, func(t *testing.T, k *kit) {
		for range 20 { // chance must not decide
			for name, s := range map[string]*txnsession.Session{
				"uninitialized": k.session("new"), "ready": k.ready("ready"), "without work": k.begun("begun"),
				"resumed": k.resume(txnsession.PreparedTxn{TransactionalID: "resumed", ProducerID: 1, TransactionVersion: 2}),
			} {
				require.NoError(t, s.Close(ended()), name)
				require.NoError(t, s.Close(ended()), "%s, again", name)
			}
		}
	})
}

// SIGTERM ends the context of main before its deferred Close(ctx) runs. Without the abort,
// readers would wait until the transaction times out.
func TestCloseWithEndedContextAborts(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		require.NoError(t, s.Close(ended()))
		require.NotEqual(t, "Ongoing", k.describe("id").State)
		require.Empty(t, k.committed())
	})
}

// Close is not blocked by an unresponsive broker or a participant that ignores its
// context.
func TestCloseIsBounded(t *testing.T) {
	for name, hang := range map[string]func(*kit, *rawWriter){
		"broker": func(k *kit, _ *rawWriter) { k.Net.BlackholeAll() },
		"discard": func(k *kit, w *rawWriter) {
			w.discard = func(context.Context) error { <-k.Context().Done(); return nil }
		},
		"settle": func(k *kit, w *rawWriter) { w.settle = func(txnsession.Verdict) { <-k.Context().Done() } },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			onTV2(t, func(t *testing.T, k *kit) {
				for _, ctx := range []context.Context{ended(), k.Within(200 * time.Millisecond)} {
					s, w := k.open("id", "r")
					hang(k, w)
					began := time.Now()
					require.ErrorIs(t, s.Close(ctx), ctx.Err())
					require.Less(t, time.Since(began), 8*time.Second)
					require.Equal(t, txnsession.StateClosed, s.State())
					k.Net.HealAll()
				}
			})
		})
	}
}

// A call that Close interrupts says so.
func TestCloseInterruptsCalls(t *testing.T) {
	for name, call := range map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"SendOffsets": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return k.sendOffsets(k.Ctx(), s) },
		"Txn.SendOffsets": func(k *kit, _ *txnsession.Session, w *rawWriter) error {
			return w.txn.SendOffsets(k.Ctx(), k.offsets(0), txnsession.Unfenced("g"))
		},
		"AddPartitions": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			return s.AddPartitions(k.Ctx(), map[string][]int32{topic: {1}})
		},
		"Txn.Own": func(k *kit, _ *txnsession.Session, w *rawWriter) error {
			_, err := w.txn.Own(k.Ctx(), topic, [16]byte{}, 1)
			return err
		},
		"Commit": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Commit(k.Ctx()) },
	} {
		t.Run(name, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "r")
				busy := k.Net.Inject(faultnet.Fault{
					Key: faultnet.Any, Node: faultnet.Any, Times: forever, Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code,
					Match: func(r faultnet.Request) bool {
						switch kmsg.Key(r.Key) {
						case kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn:
							return true
						}
						return false
					},
				})
				returned := make(chan error, 1)
				go func() { returned <- call(k, s, w) }()
				require.NoError(t, busy.WaitHits(k.Ctx(), 2))
				closed := make(chan error, 1)
				go func() { closed <- s.Close(k.Ctx()) }()
				require.ErrorIs(t, <-returned, txnsession.ErrClosed)
				busy.Remove()
				require.NoError(t, <-closed)
			})
		})
	}
}

// A pool must not give a session to the next user that is being closed.
func TestNotReusableOnceCloseHasBegun(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		require.True(t, s.Reusable())
		discarding, proceed := make(chan struct{}), make(chan struct{})
		w.discard = func(context.Context) error {
			close(discarding)
			<-proceed
			return nil
		}
		closed := make(chan error, 1)
		go func() { closed <- s.Close(k.Ctx()) }()
		<-discarding
		require.False(t, s.Reusable())
		close(proceed)
		require.NoError(t, <-closed)
		require.False(t, s.Reusable())
	})
}

// A failed Initialize has not aborted the transaction. Close does, or readers would wait
// until it times out.
func TestCloseAfterAFailedInitialize(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		for name, fault := range map[string]faultnet.Action{"lost": faultnet.CutBefore, "arrived": faultnet.CutAfter} {
			s, w := k.open(name, "r")
			w.txn.Fail(kerr.InvalidRecord)
			cut := k.inject(kmsg.InitProducerID, fault, forever, 0)
			require.Error(t, s.Initialize(k.until(cut, 2)))
			cut.Remove()
			require.Equal(t, txnsession.StateUninitialized, s.State())
			require.NoError(t, s.Close(k.Ctx()))
			require.NotEqual(t, "Ongoing", k.describe(name).State)
			require.Equal(t, []txnsession.Verdict{txnsession.Aborted}, w.settled)
			require.Empty(t, k.committed())
		}
	})
}

// docs/transactions.md advises finishing with a context that outlives the signal.
func TestLastTransactionIsFinishedWithAContextThatOutlivesTheSignal(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		signaled, signal := context.WithCancel(t.Context())
		session := e.Initialized("orders-0")
		p := e.Begin(session, "tea")
		signal()
		ctx := bubble.IfFollowed(isFollowed, context.WithoutCancel(signaled), signaled)
		p.Produce(ctx, bubble.Order("cake"), nil)
		require.Equal(t, isFollowed, session.Commit(ctx) == nil)
		require.NoError(t, p.Close(signaled))
		require.NoError(t, session.Close(signaled))
		e.RequireOpen()
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea cake", ""))
	})
}

// docs/transactions.md advises closing the netclient last.
func TestSessionCanAbortOnlyBeforeItsNetclientIsClosed(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		nc, err := e.Cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		session := (&bubble.Env{T: t, Cluster: e.Cluster, Client: nc}).Initialized("orders-0")
		e.Begin(session, "unfinished")
		if !isFollowed {
			nc.Close()
		}
		_ = session.Close(t.Context()) // what counts is the transaction
		e.Write("behind")
		e.RequireOrders(bubble.IfFollowed(isFollowed, "behind", ""))
	})
}
