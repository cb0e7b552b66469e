package txnsession_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const yieldTime = 2 * time.Second

// startTakeover sends a successor's first InitProducerId, which only aborts the open transaction.
func (k *kit) startTakeover(id string) {
	k.Helper()
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID, req.TransactionTimeoutMillis = kmsg.StringPtr(k.id(id)), 30_000
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	require.NoError(k, err)
	require.Equal(k, kerr.ConcurrentTransactions.Code, resp.ErrorCode)
	k.AwaitMarkers()
}

// timeBegin returns how long a successful Begin takes, apart from the backoff of an InitProducerId.
func (k *kit) timeBegin(s *txnsession.Session) time.Duration {
	k.Helper()
	began := time.Now()
	require.NoError(k, s.Begin(k.Ctx()))
	return time.Since(began).Round(500 * time.Millisecond)
}

// abortedEarly returns a ready session whose last transaction a successor has aborted just now.
func (k *kit) abortedEarly() *txnsession.Session {
	k.Helper()
	s, w := k.open("id", "aborted")
	k.startTakeover("id")
	require.Error(k, w.write(0, "rejected"))
	require.NoError(k, s.Abort(k.Ctx()))
	return s
}

var (
	findings = map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"produce":       func(_ *kit, _ *txnsession.Session, w *rawWriter) error { return w.write(0, "late") },
		"new partition": func(_ *kit, _ *txnsession.Session, w *rawWriter) error { return w.write(1, "late") },
		"offsets":       func(k *kit, s *txnsession.Session, _ *rawWriter) error { return k.sendOffsets(k.Ctx(), s) },
		"commit":        func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Commit(k.Ctx()) },
	}
	recoveries = map[string]func(*txnsession.Session, context.Context) error{
		"Abort": (*txnsession.Session).Abort, "Initialize": (*txnsession.Session).Initialize,
	}
)

// eachRecovery runs a test for each call that can find an abort, and each call that can follow.
func eachRecovery(t *testing.T, test func(t *testing.T, k *kit, findAndRecover func(*rawWriter))) {
	for found, find := range findings {
		for recovered, recoverBy := range recoveries {
			t.Run(found+", "+recovered, func(t *testing.T) {
				embedded(t, func(t *testing.T, k *kit) {
					test(t, k, func(w *rawWriter) {
						require.Error(t, find(k, w.s, w))
						require.NoError(t, recoverBy(w.s, k.Ctx()))
					})
				})
			})
		}
	}
}

func TestBeginYieldsOnceAfterAnEarlyAbort(t *testing.T) {
	eachRecovery(t, func(t *testing.T, k *kit, findAndRecover func(*rawWriter)) {
		log := k.withLog()
		s, w := k.open("id", "aborted")
		k.startTakeover("id")
		findAndRecover(w)
		require.Equal(t, yieldTime, k.timeBegin(s))
		require.NoError(t, k.writer(s).write(0, "next"), "the successor has died")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Zero(t, k.timeBegin(s))
		require.Equal(t, 1, log.Count("before its timeout"))
	})
}

func TestBeginIsFencedAfterItHasYielded(t *testing.T) {
	eachRecovery(t, func(t *testing.T, k *kit, findAndRecover func(*rawWriter)) {
		s, w := k.open("id", "aborted")
		k.startTakeover("id")
		findAndRecover(w)
		begun := running(k.Ctx(), s.Begin)
		owner, _ := k.open("id", "owner's")
		err := <-begun
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, owner.Commit(k.Ctx()))
	})
}

// withUnexplainedAbort runs a test with a session that has got no response to its first registration, before TV2. A
// successor has just aborted that transaction, and nothing shows the session that the transaction was its own.
func withUnexplainedAbort(t *testing.T, test func(*testing.T, *kit, *txnsession.Session)) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.session("id")
		require.NoError(t, s.Initialize(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		cut := k.inject(kmsg.AddPartitionsToTxn, faultnet.CutAfter, forever, 0)
		require.Error(t, s.AddPartitions(k.until(cut, 2), map[string][]int32{k.Topic: {0}}))
		synctest.Wait() // for the broker to get it
		txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
		require.NoError(t, err)
		txn.Fail(kerr.MessageTooLarge) // Initialize is legal only after a failure
		k.startTakeover("id")
		test(t, k, s)
	}, txntest.TransactionVersion(0))
}

func TestUnexplainedAbortIsAFenceOnceTheSuccessorRetries(t *testing.T) {
	for name, recoverBy := range recoveries {
		t.Run(name, func(t *testing.T) {
			withUnexplainedAbort(t, func(t *testing.T, k *kit, s *txnsession.Session) {
				elsewhere := start(dialing(t, k.Seeds, k.Dial), k.cluster)
				began := time.Now()
				recovered := running(k.Ctx(), func(ctx context.Context) error { return recoverBy(s, ctx) })
				bubble.Pass(yieldTime / 2)
				owner, _ := elsewhere.open("id", "owner's")
				err := <-recovered
				require.True(t, txnsession.IsFenced(err), "%v", err)
				require.Less(t, time.Since(began), yieldTime)
				require.NoError(t, owner.Commit(k.Ctx()))
			})
		})
	}
}

// Calls with short deadlines share one wait.
func TestUnexplainedAbortStaysUnknowableWithoutARetry(t *testing.T) {
	for name, recoverBy := range recoveries {
		t.Run(name, func(t *testing.T) {
			withUnexplainedAbort(t, func(t *testing.T, k *kit, s *txnsession.Session) {
				began := time.Now()
				var err error
				for calls := 0; calls < 20 && !txnsession.IsFatal(err); calls++ {
					err = recoverBy(s, k.Within(300*time.Millisecond))
					require.Error(t, err)
				}
				require.ErrorContains(t, err, "cannot tell")
				require.False(t, txnsession.IsFenced(err), "%v", err)
				require.Equal(t, yieldTime, time.Since(began).Round(500*time.Millisecond))
			})
		})
	}
}

func TestUnexplainedAbortDoesNotBecomeATimeoutDuringTheWait(t *testing.T) {
	withUnexplainedAbort(t, func(t *testing.T, k *kit, s *txnsession.Session) {
		timeout := time.Duration(k.describe("id").TimeoutMillis) * time.Millisecond
		bubble.Pass(timeout - yieldTime/2)
		require.Error(t, s.Abort(k.Within(yieldTime*3/4)))
		require.ErrorContains(t, s.Abort(k.Ctx()), "cannot tell")
	})
}

func TestClosingTheClientEndsTheWaitAfterAnUnexplainedAbort(t *testing.T) {
	withUnexplainedAbort(t, func(t *testing.T, k *kit, s *txnsession.Session) {
		began := time.Now()
		aborted := running(k.Ctx(), s.Abort)
		bubble.Pass(yieldTime / 4)
		k.nc.Close()
		require.Error(t, <-aborted)
		require.Less(t, time.Since(began), yieldTime/2)
	})
}

func TestOutcomeDoesNotWaitForASuccessor(t *testing.T) {
	withUnexplainedAbort(t, func(t *testing.T, k *kit, s *txnsession.Session) {
		require.Error(t, s.Abort(k.Within(yieldTime/4)))
		began := time.Now()
		_, err := s.Outcome(k.Ctx())
		require.NoError(t, err)
		require.Zero(t, time.Since(began))
	})
}

func TestBeginDoesNotYieldAfterATimeout(t *testing.T) {
	eachRecovery(t, func(t *testing.T, k *kit, findAndRecover func(*rawWriter)) {
		s, w := k.open("id", "aborted", txnsession.TransactionTimeout(time.Second))
		bubble.Pass(time.Second)
		k.timeOut(s)
		findAndRecover(w)
		require.Zero(t, k.timeBegin(s))
	})
}

func TestBeginDoesNotYieldAfterAHeartbeatTimeout(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "aborted", heartbeats...)
		lost := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		silent := k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Action: faultnet.CutBefore, Times: forever})
		committed := running(k.Ctx(), s.Commit)
		bubble.Pass(3 * sessionTimeout)
		silent.Remove()
		lost.Remove()
		require.True(t, txnsession.IsAbortable(<-committed))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Zero(t, k.timeBegin(s))
	})
}

func TestBeginDoesNotYieldAfterTheSessionsOwnAbort(t *testing.T) {
	for name, end := range map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"Abort": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Abort(k.Ctx()) },
		"failed record": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			w.txn.Fail(kerr.MessageTooLarge)
			return s.Initialize(k.Ctx())
		},
		"epoch is rejected, but not bumped": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			w.txn.Fail(kerr.InvalidProducerEpoch)
			return s.Abort(k.Ctx())
		},
		"lost response, Initialize": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			require.Error(k, k.interruptAbort(s, faultnet.CutAfter))
			return s.Initialize(k.Ctx())
		},
		"retry is rejected": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			require.Error(k, k.interruptAbort(s, faultnet.CutAfter))
			k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.ProducerFenced.Code)
			return s.Abort(k.Ctx())
		},
		"a committer was first": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			p, err := s.Prepare(k.Ctx())
			require.NoError(k, err)
			require.NoError(k, k.resume(p).Abort(k.Ctx()))
			return s.Abort(k.Ctx())
		},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "aborted")
				require.NoError(t, end(k, s, w))
				require.Zero(t, k.timeBegin(s))
			})
		})
	}
}

func TestHealthyBeginSendsNothing(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		require.NoError(t, s.Abort(k.Ctx()))
		requests, began := len(k.Net.Log()), time.Now()
		require.NoError(t, s.Begin(k.Ctx()))
		require.Len(t, k.Net.Log(), requests)
		require.Zero(t, time.Since(began))
	})
}

// Under TV2, the coordinator takes that Abort for a retry and reports success.
func TestAbortFindsAnEarlyAbortBeforeTV2(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "aborted")
		k.startTakeover("id")
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, yieldTime, k.timeBegin(s))
	})
}

func TestInitializeFindsAnEarlyAbortOfAnUnresolvedCommit(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "aborted")
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.startTakeover("id")
		require.NoError(t, s.Initialize(k.Ctx()))
		require.Equal(t, yieldTime, k.timeBegin(s))
	})
}

func TestYieldCountsFromTheFinding(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		s, w := k.open("id", "aborted")
		k.startTakeover("id")
		require.Error(t, w.write(0, "rejected"))
		bubble.Pass(time.Second)
		require.NoError(t, s.Abort(k.Ctx()))

		ctx, cancel := context.WithTimeout(k.Ctx(), 500*time.Millisecond)
		defer cancel()
		err := s.Begin(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, txnsession.NeverSent(err))
		require.Equal(t, txnsession.StateReady, s.State())

		require.Equal(t, 500*time.Millisecond, k.timeBegin(s))
		require.Equal(t, 1, log.Count("before its timeout"))
	})
}

func TestCloseEndsTheYield(t *testing.T) {
	for want, closeIt := range map[error]func(*kit, *txnsession.Session){
		txnsession.ErrClosed: func(k *kit, s *txnsession.Session) { require.NoError(k, s.Close(k.Ctx())) },
		kgo.ErrClientClosed:  func(k *kit, _ *txnsession.Session) { k.nc.Close() },
	} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.abortedEarly()
			began, begun := time.Now(), running(context.Background(), s.Begin)
			closeIt(k, s)
			require.ErrorIs(t, <-begun, want)
			require.Less(t, time.Since(began), time.Second)
		})
	}
}

func TestReplacedSessionOfAPoolYields(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		pool := k.pool(1)
		s := k.acquireOpen(pool, "aborted")
		k.startTakeover(s.TransactionalID())
		require.True(t, txnsession.IsAbortable(s.Commit(k.Ctx())))
		require.NoError(t, s.Close(k.Ctx()))
		pool.Release(s)
		require.Equal(t, yieldTime, k.timeBegin(k.acquire(pool)))
	})
}

// writeSlowly keeps a transaction open for much longer than a successor's backoff.
func (k *kit) writeSlowly(ctx context.Context, s *txnsession.Session) error {
	p, err := producer.For(s)
	for i := 0; i < 200 && err == nil; i++ {
		err = p.ProduceSync(ctx, &kgo.Record{Topic: k.Topic}).FirstErr()
		k.tick()
	}
	return err
}

func TestBusyPoolLetsItsSuccessorTakeOver(t *testing.T) {
	const sessions = 4
	embedded(t, func(t *testing.T, k *kit) {
		old := k.pool(sessions)
		ctx, cancel := context.WithTimeout(k.Ctx(), 10*time.Second)
		defer cancel()
		var workers sync.WaitGroup
		defer workers.Wait()
		for range sessions {
			workers.Go(func() {
				var err error
				for !txnsession.IsFatal(err) && !errors.Is(err, context.DeadlineExceeded) {
					err = old.Do(ctx, k.writeSlowly)
				}
				assert.True(t, txnsession.IsFenced(err), "%v", err)
			})
		}
		bubble.Pass(50 * time.Millisecond)
		k.nc = k.client(kgo.ConcurrentTransactionsBackoff(100 * time.Millisecond))
		successor := k.newPool(sessions)
		require.NoError(t, successor.Initialize(ctx))
		workers.Wait()
		for range sessions {
			require.NoError(t, successor.Do(k.Ctx(), k.producing("successor's")))
		}
	})
}

func TestBeginDoesNotYieldAfterACommittersAbort(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		s, prepared := k.prepared("id", "order")
		require.NoError(t, k.resume(prepared).Abort(k.Ctx()))
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		require.NoError(t, s.Abort(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.Empty(t, log.Lines("before its timeout"))
	})
}
