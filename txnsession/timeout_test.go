package txnsession_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// timeOut waits until the coordinator has aborted the transaction of s, whose timeout is a
// second.
func (k *kit) timeOut(s *txnsession.Session) {
	k.Helper()
	if k.cluster != nil {
		k.cluster.Advance(time.Second)
	}
	require.Eventually(k, func() bool { return k.describe(s.TransactionalID()).State == "CompleteAbort" }, time.Minute, 10*time.Millisecond, "the transaction times out")
}

// A transaction that the coordinator has timed out is not committed, whichever call finds out.
// The session continues after an Abort or Initialize.
func TestSessionContinuesAfterATimeout(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		cases := map[string]struct {
			find    func(*kit, *txnsession.Session, *rawWriter) error
			proceed func(*kit, *txnsession.Session) error
		}{
			"commit, abort":      {findByCommit, abort},
			"commit, initialize": {findByCommit, func(k *kit, s *txnsession.Session) error { return s.Initialize(k.Ctx()) }},
			"abort":              {nil, abort},
			"produce":            {func(_ *kit, _ *txnsession.Session, w *rawWriter) error { return w.write(0, "late") }, abort},
			"add a partition":    {func(_ *kit, _ *txnsession.Session, w *rawWriter) error { return w.write(1, "late") }, abort},
			"send offsets":       {func(k *kit, s *txnsession.Session, _ *rawWriter) error { return k.sendOffsets(k.Ctx(), s) }, abort},
			"producer": {func(k *kit, s *txnsession.Session, _ *rawWriter) error {
				p, err := producer.New(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
				require.NoError(k, err)
				return p.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic, Partition: 1, Value: []byte("late")}).FirstErr()
			}, abort},
		}
		writers := make(map[string]*rawWriter) // a real Kafka takes seconds to time them out, all together
		for name := range cases {
			for attempt := 1; ; attempt++ {
				writers[name] = k.writer(k.begun(name, txnsession.TransactionTimeout(time.Second)))
				if k.beatsTimeout(attempt, func() error { return writers[name].write(0, "lost") }) {
					break
				}
			}
		}
		for name, c := range cases {
			k.step(name, func(t *testing.T) {
				w := writers[name]
				k.timeOut(w.s)
				if c.find != nil {
					require.Error(t, c.find(k, w.s, w))
					want := txnsession.StateAbortableError
					if k.before30 && strings.HasPrefix(name, "commit") {
						want = txnsession.StateFatalError
					}
					require.Equal(t, want, w.s.State(), "%v", w.s.Err())
				}
				k.commitInTime(k.afterTimeout(t, w.s, c.proceed(k, w.s)), name)
			})
		}
		require.ElementsMatch(t, slices.Collect(maps.Keys(cases)), k.committed())
	})
}

// beatsTimeout runs the requests of a transaction whose timeout is a second, and reports whether they have succeeded. They
// may fail only if a real broker has taken longer than that, and then only in the first attempts.
func (k *kit) beatsTimeout(attempt int, requests func() error) bool {
	k.Helper()
	began := time.Now()
	err := requests()
	wasBrokerSlow := k.cluster == nil && time.Since(began) > time.Second
	if !wasBrokerSlow || attempt == 10 {
		require.NoError(k, err)
	}
	return err == nil
}

// commitInTime is commitNext for a session whose timeout is a second.
func (k *kit) commitInTime(s *txnsession.Session, value string) {
	k.Helper()
	commit := func() error {
		if err := k.writer(s).write(0, value); err != nil {
			return err
		}
		return s.Commit(k.Ctx())
	}
	for attempt := 1; ; attempt++ {
		require.NoError(k, s.Begin(k.Ctx()))
		if k.beatsTimeout(attempt, commit) {
			return
		}
		require.NoError(k, s.Abort(k.Ctx()))
	}
}

func abort(k *kit, s *txnsession.Session) error { return s.Abort(k.Ctx()) }

// findByCommit also asserts that the error names the option: the broker's rejection ("invalid
// state") does not say why the commit failed.
func findByCommit(k *kit, s *txnsession.Session, _ *rawWriter) error {
	err := s.Commit(k.Ctx())
	if k.before30 {
		require.True(k, txnsession.IsNotCommitted(err) && isOwnerUnknown(err), "%v", err)
		return err
	}
	require.True(k, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err), "%v", err)
	require.ErrorContains(k, err, "TransactionTimeout (1s)")
	return err
}

// Before TV2 the timeout bumps the epoch by one. That is not a takeover, even if
// the request that opened the transaction got no response or the transaction was
// prepared.
func TestTimeoutIsNoFenceBeforeTV2(t *testing.T) {
	for name, find := range map[string]func(*kit, *txnsession.Session) error{
		"opened without a response": func(k *kit, s *txnsession.Session) error { return k.writer(s).write(0, "r") },
		"prepared":                  func(k *kit, s *txnsession.Session) error { return s.Commit(k.Ctx()) },
	} {
		t.Run(name, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				s := k.begun("id")
				if name == "prepared" {
					require.NoError(t, k.writer(s).write(0, "r"))
					_, err := s.Prepare(k.Ctx())
					require.NoError(t, err)
				}
				k.state("id", "CompleteAbort", s.ProducerID(), s.ProducerEpoch()+1)
				lost := k.inject(kmsg.AddPartitionsToTxn, faultnet.CutAfter, 1, 0)
				for _, key := range []kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.EndTxn, kmsg.InitProducerID} {
					k.inject(key, faultnet.Answer, forever, kerr.ProducerFenced.Code)
				}
				for _, err := range []error{find(k, s), s.Initialize(k.Ctx())} {
					require.ErrorIs(t, err, kerr.ProducerFenced)
					require.False(t, txnsession.IsFenced(err), "%v", err)
				}
				require.Equal(t, name != "prepared", lost.Hits() == 1)
			})
		})
	}
}

// The error says which option to lower if the broker rejects the timeout.
func TestTimeoutAboveTheBrokers(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		if k.cluster != nil { // it takes any timeout
			k.inject(kmsg.InitProducerID, faultnet.Answer, 1, kerr.InvalidTransactionTimeout.Code)
		}
		s := k.session("id", txnsession.TransactionTimeout(100*time.Hour))
		err := s.Initialize(k.Ctx())
		require.ErrorIs(t, err, kerr.InvalidTransactionTimeout)
		require.ErrorContains(t, err, "TransactionTimeout of 100h0m0s is above the broker's transaction.max.timeout.ms")
		require.True(t, txnsession.IsFatal(err))
		require.NoError(t, k.session("id").Initialize(k.Ctx()))
	})
}

// Before TV2 Prepare queries the coordinator for the start time, and learns that
// the transaction is not open anymore.
func TestPrepareOfAnEndedTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		state  string
		epoch  int16
		fenced bool
	}{
		"timed out":           {"CompleteAbort", 1, false},
		"about to be aborted": {"Ongoing", 1, false},
		"another owner":       {"Ongoing", 2, true}, // who has found it open
		"ended":               {"CompleteCommit", 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "r")
				k.state("id", c.state, s.ProducerID(), s.ProducerEpoch()+c.epoch)
				_, err := s.Prepare(k.Ctx())
				require.Equal(t, c.fenced, txnsession.IsFenced(err), "%v", err)
				require.Equal(t, !c.fenced, txnsession.IsAbortable(err), "%v", err)
				require.Equal(t, !strings.HasSuffix(c.state, "Commit"), txnsession.IsNotCommitted(err), "%v", err)
			}, txntest.TransactionVersion(0))
		})
	}
}

// The same for a prepared one. Before TV2 the coordinator bumps the epoch by its
// abort, and the session must not take that for another owner.
func TestSessionContinuesAfterAPreparedTransactionTimedOut(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		s, _ := k.open("prepared", "lost", txnsession.TransactionTimeout(time.Second))
		_, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		k.timeOut(s)
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		s = k.afterTimeout(t, s, s.Abort(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, k.writer(s).write(0, "next"))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"next"}, k.committed())
	})
}

// Before TV2 only the marker shows that the timeout has bumped the epoch, and not a
// successor that came after the commit.
func TestTimeoutAfterACommitInDoubtIsNoFence(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		s, _ := k.open("no response", "lost", txnsession.TransactionTimeout(2*time.Second))
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.timeOut(s)
		s = k.afterTimeout(t, s, s.Initialize(k.Ctx()))
		k.commitNext(s, "next")
		require.Equal(t, []string{"next"}, k.committed())
	})
}

// A TV2 coordinator accepts a renewal with the epoch before its timeout, even from a client without TV2.
func TestClientCappedAt28ContinuesAfterATimeoutUnderTV2(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.nc = k.client(kgo.MaxVersions(kversion.V2_8_0()))
		s, _ := k.open("id", "lost", txnsession.TransactionTimeout(2*time.Second))
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.timeOut(s)
		err := s.Initialize(k.Ctx())
		switch {
		case k.old:
			require.True(t, isOwnerUnknown(err), "%v", err)
		case k.Kafka != nil && k.Kafka.Spec().Has(kafkatest.AbortMaySkipEpoch):
			require.False(t, txnsession.IsFenced(err), "%v", err)
		default:
			require.NoError(t, err)
		}
	})
}

// TestTransactionTimesOut is a snippet of docs/testing-your-code.md.
func TestTransactionTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders"))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		session, orders, err := setUp(t.Context(), nc)
		require.NoError(t, err)
		defer session.Close(t.Context())
		defer orders.Close(t.Context())
		require.NoError(t, session.Begin(t.Context()))
		require.NoError(t, orders.ProduceSync(t.Context(), kgo.StringRecord("late")).FirstErr())
		<-time.After(2 * time.Minute) // takes no real time
		require.True(t, txnsession.IsNotCommitted(session.Commit(t.Context())))
	})
}

// docs/transactions.md advises a timeout above the slowest transaction.
func TestTimeoutAboveTheSlowestTransactionLetsItCommit(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("orders-0", bubble.IfFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(3 * time.Minute)}, nil)...)
		e.Begin(session, "tea")
		e.Cluster.Advance(2 * time.Minute)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(session.Commit(t.Context())))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}

// docs/two-phase-commit.md advises a timeout above the usual recovery time.
func TestTimeoutAboveTheRecoveryTimeKeepsASavedTransaction(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		saved := crashAfterPrepare(e, "tea", bubble.IfFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(10 * time.Minute)}, nil)...)
		e.Cluster.Advance(5 * time.Minute)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(resume(t.Context(), e.Client, saved)))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}
