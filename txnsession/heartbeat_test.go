package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/heartbeat"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The transactions of these tests may be open for long, and their writers silent for a
// moment only.
const (
	transactionTimeout = 14 * time.Minute
	sessionTimeout     = 6 * time.Second
)

var heartbeats = []txnsession.Opt{
	txnsession.TransactionTimeout(transactionTimeout), txnsession.TransactionSessionTimeout(sessionTimeout),
}

// heartbeatsWithin returns how many heartbeats the cluster gets in a time. It includes one that is
// sent at the last instant, which the next call would otherwise count.
func (k *kit) heartbeatsWithin(d time.Duration) int {
	n := k.cluster.Requests(wire.TxnHeartbeatKey)
	bubble.Pass(d)
	return k.cluster.Requests(wire.TxnHeartbeatKey) - n
}

func (k *kit) respondToHeartbeats(times int, code *kerr.Error) *faultnet.Injection {
	return k.inject(wire.TxnHeartbeatKey, faultnet.Answer, times, code.Code)
}

func TestHeartbeatsEndWithTheTransaction(t *testing.T) {
	for name, end := range map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"commit": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Commit(k.Ctx()) },
		"abort":  func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Abort(k.Ctx()) },
		"prepare, commit": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			_, err := s.Prepare(k.Ctx())
			require.NoError(k, err)
			require.GreaterOrEqual(k, k.heartbeatsWithin(sessionTimeout), 2, "also while it is prepared")
			return s.Commit(k.Ctx())
		},
		"close": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Close(k.Ctx()) },
		"close of a prepared one": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			_, err := s.Prepare(k.Ctx())
			require.NoError(k, err)
			return s.Close(k.Ctx())
		},
		"initialize after an error": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			w.txn.Fail(kerr.InvalidRecord)
			return s.Initialize(k.Ctx())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s := k.ready("id", heartbeats...)
				require.Zero(t, k.heartbeatsWithin(time.Minute), "before Begin")
				require.NoError(t, s.Begin(k.Ctx()))
				w := k.writer(s)
				require.NoError(t, w.write(0, "r"))
				require.GreaterOrEqual(t, k.heartbeatsWithin(sessionTimeout), 2, "while it is open")
				require.NoError(t, end(k, s, w))
				require.Zero(t, k.heartbeatsWithin(time.Minute), "after its end")
			})
		})
	}
}

// heartbeatCalls are the ways in which a session learns the response to a heartbeat.
var heartbeatCalls = map[string]func(*kit, *txnsession.Session) error{
	"automatic": func(k *kit, s *txnsession.Session) error {
		bubble.Pass(sessionTimeout)
		return s.Commit(k.Ctx())
	},
	"by hand": func(k *kit, s *txnsession.Session) error { return s.Heartbeat(k.Ctx()) },
}

// A response by which the session has lost its ID ends the session. One that says something
// of the transaction alone makes that abortable.
func TestResponsesToHeartbeats(t *testing.T) {
	for _, c := range []struct {
		name  string
		code  *kerr.Error
		owner func(*kit, *txnsession.Session)
		state txnsession.State
		is    func(error) bool
	}{
		{"another owner", kerr.ProducerFenced, func(k *kit, _ *txnsession.Session) { k.owned("id") }, txnsession.StateFatalError, txnsession.IsFenced},
		{"forgotten", kerr.InvalidProducerIDMapping, func(k *kit, _ *txnsession.Session) {
			k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.TransactionalIDNotFound.Code)
		}, txnsession.StateFatalError, txnsession.IsFatal},
		{"to be aborted", kerr.TransactionAbortable, nil, txnsession.StateAbortableError, txnsession.IsAbortable},
		{"not open", kerr.InvalidTxnState, nil, txnsession.StateAbortableError, txnsession.IsAbortable},
		// The coordinator's abort bumps the epoch, and it rejects heartbeats as if
		// another owner had taken over.
		{"timed out", kerr.InvalidProducerEpoch, func(k *kit, s *txnsession.Session) {
			k.state("id", "CompleteAbort", s.ProducerID(), s.ProducerEpoch()+1)
		}, txnsession.StateAbortableError, txnsession.IsAbortable},
	} {
		for how, call := range heartbeatCalls {
			t.Run(c.name+", "+how, func(t *testing.T) {
				withHeartbeats(t, func(t *testing.T, k *kit) {
					rec := k.record()
					s, _ := k.open("id", "r", heartbeats...)
					if c.owner != nil {
						c.owner(k, s)
					}
					responses := k.respondToHeartbeats(1, c.code)
					err := call(k, s)
					require.ErrorIs(t, err, c.code)
					require.True(t, txnsession.IsNotCommitted(err) && c.is(err), "%v", err)
					require.Equal(t, 1, responses.Hits())
					require.Equal(t, c.state, s.State())
					require.ErrorIs(t, s.Err(), c.code, "the reason stays")
					require.Empty(t, rec.misses, "a response is no miss")
					require.Zero(t, k.heartbeatsWithin(time.Minute), "nothing more to keep alive")
					if c.state == txnsession.StateAbortableError {
						k.Net.Reset()
						require.NoError(t, s.Abort(k.Ctx()))
						k.commitNext(s, "next")
					}
				})
			})
		}
	}
}

// Begin sends nothing, so a coordinator that knows of no transaction is right until a leader
// has the first record, which may be on its way for long.
func TestHeartbeatsBeforeTheFirstRecordArrives(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		none := k.respondToHeartbeats(forever, kerr.InvalidTxnState)
		s := k.begun("id", heartbeats...)
		p, err := producer.New(s, kgo.DefaultProduceTopic(topic))
		require.NoError(t, err)
		bubble.Pass(10 * sessionTimeout)
		require.NoError(t, s.Heartbeat(k.Ctx()))
		require.Greater(t, none.Hits(), 20)

		held := k.inject(kmsg.Produce, faultnet.DelayRequest, 1, 0)
		written := make(chan error, 1)
		p.Produce(t.Context(), kgo.StringRecord("r"), func(_ *kgo.Record, err error) { written <- err })
		bubble.Pass(2 * sessionTimeout)
		require.Equal(t, 1, held.Hits())
		none.Remove()
		held.Release()
		require.NoError(t, <-written)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"r"}, k.committed())
		require.NoError(t, p.Close(k.Ctx()))
	})
}

// A session that sends nothing else learns from its next heartbeat that another one has
// taken over.
func TestHeartbeatFindsANewOwner(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r", heartbeats...)
		owner := k.takeOver("id")
		bubble.Pass(sessionTimeout / 2)
		require.Equal(t, txnsession.StateFatalError, s.State())
		require.True(t, txnsession.IsFenced(s.Err()), "%v", s.Err())
		k.commitNext(owner, "owner's")
	})
}

// Missed heartbeats do no harm if one arrives before the deadline.
func TestHookHeartbeatMiss(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		rec := k.record()
		s, _ := k.open("id", "r", heartbeats...)
		bubble.Pass(sessionTimeout / 2) // after the first heartbeat
		for range 3 {
			k.Net.BlackholeAll()
			bubble.Pass(sessionTimeout * 3 / 4)
			k.Net.HealAll()
			bubble.Pass(sessionTimeout)
		}
		require.NoError(t, s.Commit(k.Ctx()))
		rounds := 0
		require.NotEmpty(t, rec.misses)
		for i, m := range rec.misses {
			require.Equal(t, "id", m.id)
			require.ErrorIs(t, m.err, context.DeadlineExceeded, "a heartbeat without a response is a miss before the deadline")
			require.Positive(t, m.left)
			require.Less(t, m.left, sessionTimeout)
			if m.n == 1 {
				rounds++
				continue
			}
			require.Equal(t, rec.misses[i-1].n+1, m.n)
			require.Less(t, m.left, rec.misses[i-1].left)
		}
		require.Equal(t, 3, rounds, "the count restarts each time")
	})
}

// The coordinator aborts a prepared transaction without heartbeats. So they continue after a
// deadline that they missed, until the transaction has ended.
func TestHeartbeatsOfAPreparedTransactionContinue(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r", heartbeats...)
		_, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		k.respondToHeartbeats(forever, kerr.UnknownServerError)
		before := k.Requests(wire.TxnHeartbeatKey)
		bubble.Pass(5 * sessionTimeout)
		require.Greater(t, k.Requests(wire.TxnHeartbeatKey), before+10)
		require.Equal(t, txnsession.StatePrepared, s.State())
	})
}

// On a cluster without heartbeats, the session says so once and works. With RequireHeartbeat,
// Initialize fails before it sends anything that could fence another session.
func TestClusterWithoutHeartbeats(t *testing.T) {
	for name, opts := range map[string][]txntest.Opt{
		"one old node": {txntest.NumBrokers(2), txntest.OldNode(1)},
		"no node":      {txntest.OldNode(0)},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				rec := k.record()
				s := k.ready("id", heartbeats...)
				for _, value := range []string{"a", "b"} {
					require.NoError(t, s.Begin(k.Ctx()))
					require.NoError(t, k.writer(s).write(0, value))
					require.Zero(t, k.heartbeatsWithin(time.Minute))
					require.ErrorIs(t, s.Heartbeat(k.Ctx()), txnsession.ErrHeartbeatUnsupported)
					require.NoError(t, s.Commit(k.Ctx()))
				}
				require.NoError(t, s.Initialize(k.Ctx()))
				require.Len(t, rec.log.Messages(), 1)
				require.Contains(t, rec.log.Messages()[0], "KIP-1309")

				inits := k.Requests(kmsg.InitProducerID)
				s = k.session("id", txnsession.RequireHeartbeat())
				err := s.Initialize(k.Ctx())
				require.ErrorIs(t, err, txnsession.ErrHeartbeatUnsupported)
				require.True(t, txnsession.NeverSent(err), "%v", err)
				require.Equal(t, txnsession.StateUninitialized, s.State())
				require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
			}, opts...)
		})
	}
}

// RequireHeartbeat needs no session timeout: the session sends no heartbeats
// automatically then.
func TestRequireHeartbeatAlone(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r", txnsession.RequireHeartbeat())
		require.Zero(t, k.heartbeatsWithin(30*time.Second))
		require.NoError(t, s.Heartbeat(k.Ctx()))
		require.Equal(t, 1, k.cluster.Requests(wire.TxnHeartbeatKey))
	})
}

// startWithHeartbeats is a snippet of docs/kips.md.
func startWithHeartbeats(ctx context.Context, nc *netclient.Client, id string) (*txnsession.Session, error) {
	session, err := txnsession.New(nc, id,
		txnsession.TransactionTimeout(10*time.Minute),        // for a slow process
		txnsession.TransactionSessionTimeout(10*time.Second), // for a dead one
		txnsession.RequireHeartbeat())
	if err != nil {
		return nil, err
	}
	if err := session.Initialize(ctx); err != nil {
		return nil, errors.Join(err, session.Close(ctx)) // ErrHeartbeatUnsupported on released Kafka
	}
	return session, nil
}

func TestKIPHeartbeatsTellASlowProcessFromADeadOne(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		slow, err := startWithHeartbeats(t.Context(), e.Client, "slow")
		require.NoError(t, err)
		defer slow.Close(t.Context())
		e.Begin(slow, "slow")

		nc, err := e.Cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		dead, err := startWithHeartbeats(t.Context(), nc, "dead")
		require.NoError(t, err)
		defer dead.Close(t.Context())
		e.Begin(dead, "dead")
		nc.Close()
		e.RequireOpen("dead", "slow")

		<-e.Within(15 * time.Second).Done()
		e.RequireOpen("slow")

		<-e.Within(5 * time.Minute).Done()
		require.NoError(t, slow.Commit(t.Context()))
		e.RequireCommitted("orders", "slow")
	}, txntest.KIP1309())
}

func TestKIPRequiredHeartbeatsFailWithoutBrokerSupport(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		_, err := startWithHeartbeats(t.Context(), e.Client, "writer")
		require.ErrorIs(t, err, txnsession.ErrHeartbeatUnsupported)
	})
}

// commitOnceDecided is a snippet of docs/kips.md.
func commitOnceDecided(ctx context.Context, held *txnsession.Session, decided <-chan struct{}) error {
	loop := heartbeat.Start(ctx, 3*time.Second, 10*time.Second, func(ctx context.Context) (time.Duration, error) {
		return 0, held.Heartbeat(ctx)
	})
	defer loop.Stop()
	select {
	case <-decided:
		return held.Commit(ctx)
	case <-loop.Done():
		return loop.Err() // without heartbeats, the coordinator aborts
	}
}

func TestKIPHeartbeatsKeepAResumedTransactionOpen(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		prepared := crashAfterPrepare(e, "slow", txnsession.TransactionSessionTimeout(10*time.Second))
		held, err := txnsession.ResumePrepared(e.Client, prepared)
		require.NoError(t, err)
		defer held.Close(t.Context())
		require.NoError(t, commitOnceDecided(t.Context(), held, e.Within(40*time.Second).Done()))
		e.RequireCommitted("orders", "slow")
	}, txntest.KIP1309())
}

func TestKIPHeartbeatLoopStopsWaitingWithoutBrokerSupport(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		held, err := txnsession.ResumePrepared(e.Client, crashAfterPrepare(e, "slow"))
		require.NoError(t, err)
		defer held.Close(t.Context())
		began := time.Now()
		require.Error(t, commitOnceDecided(t.Context(), held, e.Within(40*time.Second).Done()))
		require.InDelta(t, 10, time.Since(began).Seconds(), 1)
		e.RequireOpen("slow")
	})
}
