package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// successorAborts is a successor that aborts its first transaction.
func (k *kit) successorAborts(id string) *txnsession.Session {
	k.Helper()
	idleFor(3 * time.Second)
	next := k.takeOver(id)
	require.NoError(k, next.Begin(k.Ctx()))
	require.NoError(k, k.writer(next).write(0, "aborted"))
	require.NoError(k, next.Abort(k.Ctx()))
	return next
}

func (k *kit) denyRead() {
	k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
}

func TestZombieDoesNotTakeASuccessorsAbortForItsTimeout(t *testing.T) {
	for name, find := range map[string]func(*kit, *txnsession.Session) error{
		"commit":     func(k *kit, s *txnsession.Session) error { return s.Commit(k.Ctx()) },
		"abort":      abort,
		"offsets":    func(k *kit, s *txnsession.Session) error { return k.sendOffsets(k.Ctx(), s) },
		"partitions": func(k *kit, s *txnsession.Session) error { return k.writer(s).write(1, "late") },
		"prepare":    func(k *kit, s *txnsession.Session) error { _, err := s.Prepare(k.Ctx()); return err },
		"initialize": func(k *kit, s *txnsession.Session) error {
			txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
			require.NoError(k, err)
			txn.Fail(kerr.MessageTooLarge)
			return s.Initialize(k.Ctx())
		},
	} {
		for _, c := range []struct{ overdue, mayRead, hasTags bool }{
			{false, false, false}, {false, true, false}, {true, false, false}, {true, true, false}, {true, false, true},
		} {
			t.Run(fmt.Sprintf("%s %+v", name, c), func(t *testing.T) {
				withHeartbeats(t, func(t *testing.T, k *kit) {
					zombie, _ := k.open("id", "lost", txnsession.TransactionTimeout(10*time.Second))
					next := k.successorAborts("id")
					require.Equal(t, zombie.ProducerEpoch()+1, next.ProducerEpoch())
					if !c.mayRead {
						k.denyRead()
					}
					if !c.hasTags {
						k.hideTags()
					}
					if c.overdue {
						idleFor(time.Minute)
					}
					err := find(k, zombie)
					require.True(t, txnsession.IsFatal(err) && txnsession.IsNotCommitted(err), "%v", err)
					require.Equal(t, !c.overdue || c.hasTags, txnsession.IsFenced(err), "%v", err)
					k.commitNext(next, "successor's")
					require.Equal(t, []string{"successor's"}, k.committed())
				}, txntest.AbortWithoutEpochBump())
			})
		}
	}
}

// The takeover finds no open transaction, so Kafka bumps the epoch only once too.
func TestUnresolvedAbortDoesNotAdoptASuccessorsEpoch(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		zombie, _ := k.open("id", "lost")
		cut := k.inject(kmsg.EndTxn, faultnet.CutAfter, forever, 0)
		require.Error(t, zombie.Abort(k.until(cut, 2)))
		cut.Remove()
		next := k.successorAborts("id")
		k.hideTags()
		err := zombie.Abort(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "successor's")
	}, txntest.TransactionVersion(0))
}

func TestZombiePoolDoesNotFenceItsSuccessor(t *testing.T) {
	for _, pause := range []time.Duration{0, 2 * time.Minute} {
		withHeartbeats(t, func(t *testing.T, k *kit) {
			p := k.pool(1)
			s := k.acquireOpen(p, "lost")
			next := k.successorAborts("p-0")
			k.hideTags()
			idleFor(pause)
			p.Release(s)
			_, err := p.Acquire(k.Ctx())
			require.True(t, txnsession.IsFatal(err), "%v", err)
			k.commitNext(next, "successor's")
		}, txntest.AbortWithoutEpochBump())
	}
}

func TestTimeoutIsRecognizedDespiteClockSkew(t *testing.T) {
	for _, c := range []struct {
		lead    time.Duration // of the coordinator's clock
		mayRead bool
	}{{0, false}, {time.Second, false}, {3 * time.Second, false}, {time.Hour, false}, {-time.Hour, false}, {time.Hour, true}, {-time.Hour, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, r kmsg.Response) {
					r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].StartTimestamp += c.lead.Milliseconds()
				})
				if !c.mayRead {
					k.denyRead()
				}
				s, w := k.open("id", "lost", txnsession.TransactionTimeout(time.Second))
				idleFor(5 * time.Second)
				require.Error(t, findByCommit(k, s, w))
				require.NoError(t, s.Abort(k.Ctx()))
				k.commitNext(s, "next")
				require.Zero(t, k.Requests(kmsg.Fetch), "no marker is needed")
			}, txntest.TransactionVersion(0))
		})
	}
}

func TestTimeoutsByAdvanceAreNoTakeover(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		for i := range 4 {
			require.NoError(t, s.Begin(k.Ctx()))
			if i%2 == 0 {
				require.NoError(t, k.writer(s).write(0, "lost"))
			} else {
				require.NoError(t, k.sendOffsets(k.Ctx(), s))
			}
			k.cluster.Advance(time.Hour)
			require.NoError(t, s.Abort(k.Ctx()))
		}
		k.commitNext(s, "a")
		require.Equal(t, []string{"a"}, k.committed())
	})
}

// withoutDescribe runs a test with the requests of releases that have no DescribeTransactions.
func withoutDescribe(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	for name, versions := range map[string]*kversion.Versions{"2.4": kversion.V2_4_0(), "2.8": kversion.V2_8_0()} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				k.nc = k.client(kgo.MaxVersions(versions))
				test(t, k)
			}, txntest.TransactionVersion(0))
		})
	}
}

func TestTimeoutBeforeKafka3IsFatalButNoFence(t *testing.T) {
	withoutDescribe(t, func(t *testing.T, k *kit) {
		for _, end := range []func(*txnsession.Session, context.Context) error{(*txnsession.Session).Commit, (*txnsession.Session).Abort} {
			s, _ := k.open("id", "lost", txnsession.TransactionTimeout(time.Second))
			idleFor(2 * time.Second)
			for _, err := range []error{end(s, k.Ctx()), s.Err(), s.Begin(k.Ctx())} {
				require.True(t, txnsession.IsFatal(err) && txnsession.IsNotCommitted(err) && !txnsession.IsFenced(err), "%v", err)
				require.ErrorContains(t, err, "timed out or another session has taken over")
			}
		}
	})
}

func TestPoolBeforeKafka3StopsWithoutAFence(t *testing.T) {
	withoutDescribe(t, func(t *testing.T, k *kit) {
		p := k.pool(2, txnsession.TransactionTimeout(time.Second))
		slow := p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			defer idleFor(2 * time.Second)
			return k.producing("lost")(ctx, s)
		})
		for _, err := range []error{slow, p.Do(k.Ctx(), k.producing("a"))} {
			require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
		}
		require.False(t, p.Stats().Fenced)
		idleFor(time.Minute)
		require.Equal(t, 2, k.Requests(kmsg.InitProducerID), "it could have fenced a successor")
	})
}

// Each InitProducerId would abort the successor's open transaction.
func TestPoolBeforeKafka3StopsAfterARejectedInitialize(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		k.nc = k.client(kgo.MaxVersions(kversion.V2_8_0()))
		p := k.pool(1)
		s := k.acquire(p)
		require.NoError(t, s.Close(k.Ctx()))
		k.takeOver("p-0")
		p.Release(s)
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
		require.Equal(t, 2, k.Requests(kmsg.InitProducerID), "only the two takeovers")
	}, txntest.TransactionVersion(0))
}

// The coordinator bumps the epoch for a timeout, and reports the transaction as open for as long as its replicas
// are slow. The session learns of the abort from the marker instead.
func TestTimeoutThatOnlyTheMarkerShowsIsNoTakeover(t *testing.T) {
	for _, hasSuccessor := range []bool{false, true} {
		t.Run(fmt.Sprint("successor ", hasSuccessor), func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "lost", txnsession.TransactionTimeout(time.Second))
				idleFor(5 * time.Second)
				slow := k.state("id", "Ongoing", s.ProducerID(), s.ProducerEpoch()+1)
				require.NoError(t, s.Abort(k.Ctx()))
				slow.Remove()
				if hasSuccessor {
					next := k.successorAborts("id")
					err := s.Initialize(k.Ctx())
					require.True(t, txnsession.IsFenced(err), "%v", err)
					s = next
				}
				k.commitNext(s, "next")
				require.Equal(t, []string{"next"}, k.committed())
			}, txntest.TransactionVersion(0))
		})
	}
}

// The cluster takes an ID over as Redpanda does. Neither a tag nor the start time tells the successor's abort from a timeout.
// docs/compatibility.md advises granting READ on the output topics on Redpanda.
func TestReadOnTheOutputKeepsAZombieFromFencingItsSuccessorOnRedpanda(t *testing.T) {
	for name, mayRead := range map[string]bool{"with READ": true, "without READ": false} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				zombie, _ := k.open("id", "lost")
				idleFor(300 * time.Millisecond)
				next := k.takeOverAndAbort("id")
				idleFor(2 * time.Minute)
				k.hideTags()
				if !mayRead {
					k.denyRead()
				}
				err := zombie.Abort(k.Ctx())
				require.Equal(t, mayRead, txnsession.IsFatal(err), "%v", err)
				if mayRead {
					k.commitNext(next, "successor's")
					return
				}
				k.commitNext(zombie, "zombie's")
				require.NoError(t, next.Begin(k.Ctx()))
				require.Error(t, k.writer(next).write(0, "successor's"))
			}, txntest.AbortWithoutEpochBump())
		})
	}
}
