package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The coordinator of Kafka 4.0.0 skips an epoch when it aborts a transaction. The tests here do not call t.Parallel, so
// that a successor gets another tag.

var timesOut = txnsession.TransactionTimeout(time.Second)

// onKafka402 runs a test on an embedded cluster that reports the same release as Kafka 4.0.0, but skips no epoch.
func onKafka402(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	onTV2(t, test, txntest.KfakeOpts(kfake.MaxVersions(kversion.V4_0_0())))
}

func onKafka400(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	onKafka402(t, func(t *testing.T, k *kit) {
		door.Of(k.cluster).SkipEpochOnAbort()
		test(t, k)
	})
}

// timeOutSkipping is timeOut on a coordinator that skips an epoch.
func (k *kit) timeOutSkipping(s *txnsession.Session) {
	k.Helper()
	k.timeOut(s)
	require.Equal(k, s.ProducerEpoch()+2, k.describe(s.TransactionalID()).ProducerEpoch)
}

// olderSession returns a session of another client, which does not use TV2. It has not been initialized.
func (k *kit) olderSession(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	return k.Session(k.client(kgo.MaxVersions(kversion.V3_9_0())), k.id(id), opts...)
}

// beginWithOffsets opens a transaction that has no record, so that no marker can be found.
func (k *kit) beginWithOffsets(s *txnsession.Session) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, k.sendOffsets(k.Ctx(), s))
}

func (k *kit) beginWithRecord(s *txnsession.Session) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, k.writer(s).write(0, "lost"))
}

// beginUnconfirmed begins a transaction whose only request gets no response.
func (k *kit) beginUnconfirmed(s *txnsession.Session, fault faultnet.Action) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	cut := k.inject(kmsg.TxnOffsetCommit, fault, forever, 0)
	require.Error(k, k.sendOffsets(k.until(cut, 2), s))
	cut.Remove()
}

// failAndInitialize calls Initialize over the open transaction of s.
func (k *kit) failAndInitialize(s *txnsession.Session) error {
	k.Helper()
	txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
	require.NoError(k, err)
	txn.Fail(kerr.MessageTooLarge)
	return s.Initialize(k.Ctx())
}

func TestSessionContinuesAtASkippedEpoch(t *testing.T) {
	test := func(t *testing.T, k *kit) {
		untagged := k.ready("marker", timesOut, txnsession.ForLoop())
		k.beginWithRecord(untagged)
		tagged := k.ready("tag", timesOut)
		k.beginWithOffsets(tagged)
		older := k.olderSession("older", timesOut, txnsession.ForLoop())
		require.NoError(t, older.Initialize(k.Ctx()))
		k.beginWithOffsets(older)
		for _, s := range []*txnsession.Session{untagged, tagged, older} {
			k.timeOutSkipping(s)
			verdict, _ := k.outcome(s)
			require.Equal(t, txnsession.Aborted, verdict, s.TransactionalID())
			require.Error(t, findByCommit(k, s, nil))
			require.NoError(t, s.Abort(k.Ctx()), s.TransactionalID())
			k.beginWithOffsets(s)
			require.NoError(t, s.Commit(k.Ctx()))
		}

		s := k.ready("start time", txnsession.ForLoop())
		k.beginWithOffsets(s)
		before := s.ProducerEpoch()
		require.NoError(t, k.failAndInitialize(s))
		require.Equal(t, before+3, s.ProducerEpoch())
		k.commitNext(s, "next")
		require.Equal(t, []string{"next"}, k.committed())

		k.beginWithRecord(s)
		next := k.takeOver("start time", txnsession.ForLoop())
		err := s.Commit(k.Ctx())
		require.True(t, txnsession.IsFenced(err) && txnsession.IsNotCommitted(err), "%v", err)
		k.commitNext(next, "successor's")
	}
	t.Run("embedded", func(t *testing.T) { onKafka400(t, test) })
	t.Run("real", func(t *testing.T) {
		kafkatest.Needs(t, kafkatest.AbortMaySkipEpoch)
		if kafkatest.Version() != "4.0.0" {
			t.Skip("needs Kafka 4.0.0: set KTXN_KAFKA_VERSION=4.0.0")
		}
		onKafka(t, kafkatest.Latest(), test)
	})
}

func TestPoolContinuesAtASkippedEpoch(t *testing.T) {
	for _, isClosed := range []bool{false, true} {
		onKafka400(t, func(t *testing.T, k *kit) {
			p := k.pool(1, timesOut)
			s := k.acquireOpen(p, "lost")
			k.timeOutSkipping(s)
			if isClosed {
				require.NoError(t, s.Close(k.Ctx()))
			}
			p.Release(s)
			require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
			require.Equal(t, []string{"next"}, k.committed())
		})
	}
}

// A successor with the same tag would leave the same state if the request had not arrived. Only a renewal's tag rules it out.
func TestTimeoutOfAnUnconfirmedTransactionAtASkippedEpoch(t *testing.T) {
	for _, hasRenewed := range []bool{false, true} {
		onKafka400(t, func(t *testing.T, k *kit) {
			s := k.ready("id", timesOut)
			if hasRenewed {
				require.NoError(t, s.Initialize(k.Ctx()))
			}
			k.beginUnconfirmed(s, faultnet.CutAfter)
			idleFor(time.Second)
			k.timeOutSkipping(s)
			err := s.Abort(k.Ctx())
			if hasRenewed {
				require.NoError(t, err)
				k.commitNext(s, "next")
				return
			}
			require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
			require.ErrorContains(t, err, "cannot tell")
		})
	}
}

// In each case the successor aborts a transaction, which leaves the epoch after the zombie's next.
func TestSuccessorsAbortIsNoSkippedEpoch(t *testing.T) {
	idle := func(k *kit, s *txnsession.Session) { require.NoError(k, s.Begin(k.Ctx())) }
	unsent := func(k *kit, s *txnsession.Session) { k.beginUnconfirmed(s, faultnet.CutBefore) }
	otherTag := func(k *kit) *txnsession.Session { return k.takeOver("id") }
	sameTag := func(k *kit) *txnsession.Session { return k.takeOverWithSameTag("id") }
	older := func(k *kit) *txnsession.Session {
		s := k.olderSession("id", txnsession.ForLoop())
		require.NoError(k, s.Initialize(k.Ctx()))
		return s
	}
	olderSameTag := func(k *kit) *txnsession.Session {
		tagged := time.Duration(k.describe("id").TimeoutMillis) * time.Millisecond
		s := k.olderSession("id", txnsession.ForLoop(), txnsession.TransactionTimeout(tagged))
		require.NoError(k, s.Initialize(k.Ctx()))
		return s
	}
	untagged := []txnsession.Opt{txnsession.ForLoop()}
	for name, c := range map[string]struct {
		opts      []txnsession.Opt
		begin     func(*kit, *txnsession.Session)
		successor func(*kit) *txnsession.Session
		isProven  bool // even on Kafka 4.0 once the timeout has passed, when the owner is otherwise unknowable
	}{
		"rejected request, same tag":        {nil, idle, sameTag, false},
		"lost request, other tag":           {nil, unsent, otherTag, true},
		"lost request, same tag":            {nil, unsent, sameTag, false},
		"lost request, no tags":             {untagged, unsent, sameTag, false},
		"older client":                      {nil, (*kit).beginWithOffsets, older, true},
		"older client, same tag, marker":    {nil, (*kit).beginWithRecord, olderSameTag, true},
		"older client, no tags, marker":     {untagged, (*kit).beginWithRecord, older, true},
		"older client, no tags, no markers": {untagged, (*kit).beginWithOffsets, older, false},
	} {
		test := func(k *kit, after time.Duration, wantsFence bool) {
			zombie := k.ready("id", c.opts...)
			c.begin(k, zombie)
			next := c.successor(k)
			k.beginWithRecord(next)
			require.NoError(k, next.Abort(k.Ctx()))
			require.Equal(k, zombie.ProducerEpoch()+2, k.describe("id").ProducerEpoch)
			idleFor(after)
			err := k.sendOffsets(k.Ctx(), zombie)
			require.True(k, txnsession.IsFatal(err), "%v", err)
			require.Equal(k, wantsFence, txnsession.IsFenced(err), "%v", err)
			k.commitNext(next, "successor's")
		}
		t.Run(name+", 4.0", func(t *testing.T) { onKafka402(t, func(_ *testing.T, k *kit) { test(k, 0, true) }) })
		t.Run(name+", 4.0, overdue", func(t *testing.T) {
			onKafka402(t, func(_ *testing.T, k *kit) { test(k, 70*time.Second, c.isProven) })
		})
		t.Run(name+", latest", func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				test(k, 70*time.Second, true)
				require.Zero(t, k.Requests(kmsg.Fetch), "no marker is needed")
			})
		})
	}
}

// The first request of a takeover only aborts, which looks like a timeout. Its retry fences.
func TestTakeoverFencesAfterItsAbortHasSkippedAnEpoch(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "lost")
		first := kmsg.NewPtrInitProducerIDRequest()
		first.TransactionalID, first.TransactionTimeoutMillis = kmsg.StringPtr("id"), 60_000
		once := k.kgo(kgo.RequestRetries(0))
		resp, err := first.RequestWith(k.Ctx(), once)
		require.NoError(t, err)
		require.Equal(t, kerr.ConcurrentTransactions.Code, resp.ErrorCode)
		require.NoError(t, s.Abort(k.Ctx()))

		next := k.takeOverWithSameTag("id")
		err = s.Begin(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "successor's")
	})
}

// The commit was applied, so the abort at the epoch after the next is an older successor's.
func TestCommitInDoubtIsNotAbortedBySkippedEpoch(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		s := k.ready("id", txnsession.ForLoop())
		k.beginWithOffsets(s)
		k.leaveUnresolved(s, faultnet.CutAfter)
		next := k.olderSession("id", txnsession.ForLoop())
		require.NoError(t, next.Initialize(k.Ctx()))
		k.beginWithOffsets(next)
		require.NoError(t, next.Abort(k.Ctx()))
		require.Equal(t, s.ProducerEpoch()+2, k.describe("id").ProducerEpoch)
		verdict, _ := k.outcome(s)
		require.Equal(t, txnsession.Unknown, verdict)
	})
}

func TestResumedCommitReportsATimeoutAtASkippedEpoch(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "lost", timesOut)
		prepared, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		k.timeOutSkipping(s)
		err = k.resume(prepared).Commit(k.Ctx())
		require.True(t, txnsession.IsNotCommitted(err) && !txnsession.IsFenced(err), "%v", err)
		require.NoError(t, s.Abort(k.Ctx()))
		k.commitNext(s, "next")
	})
}

// The abort takes the epoch from 32764 to the last. Kafka then fails each retry with UNKNOWN_SERVER_ERROR.
func TestInitializeSkipsToTheLastEpoch(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		const held = 32764
		require.NoError(t, k.cluster.SetEpoch("id", held-1))
		s, _ := k.open("id", "lost")
		before := s.ProducerID()
		k.rewrite(kmsg.InitProducerID, forever, func(_ kmsg.Request, r kmsg.Response) {
			if resp := r.(*kmsg.InitProducerIDResponse); resp.ErrorCode == kerr.ProducerFenced.Code {
				resp.ErrorCode = kerr.UnknownServerError.Code
			}
		})
		require.NoError(t, k.failAndInitialize(s))
		require.NotEqual(t, before, s.ProducerID())
		require.Len(t, k.initsOf("id"), 4, "the takeover, the abort, its one retry, and the renewal")
	})
}

// Kafka 4.0.0 could not abort that transaction. Later releases use the epoch: see TestCommitAtTheLastEpoch.
func TestBeginAvoidsTheLastEpochOnKafka40(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		require.NoError(t, k.cluster.SetEpoch("id", 32764))
		s := k.ready("id")
		before := s.ProducerID()
		k.commitNext(s, "a")
		require.Equal(t, int16(32766), s.ProducerEpoch())
		require.Len(t, k.initsOf("id"), 1)

		require.NoError(t, s.Begin(k.Ctx()))
		require.NotEqual(t, before, s.ProducerID())
		require.NoError(t, k.writer(s).write(0, "b"))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a", "b"}, k.committed())
	})
}
