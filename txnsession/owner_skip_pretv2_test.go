package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// Without TV2, a coordinator can skip an epoch when it retries an abort. A successor that has aborted a transaction of
// its own leaves the same epoch and state.

func onSkippingTV0(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	onTV0(t, func(t *testing.T, k *kit) {
		door.Of(k.cluster).SkipEpochOnAbort()
		test(t, k)
	})
}

// outliveTimeout waits until the coordinator has aborted the transaction of s, and has skipped an epoch.
func (k *kit) outliveTimeout(s *txnsession.Session) {
	k.Helper()
	idleFor(2 * time.Second)
	k.timeOutSkipping(s)
}

// editDescribed changes what the coordinator reports about every transactional ID.
func (k *kit) editDescribed(times int, edit func(*kmsg.DescribeTransactionsResponseTransactionState)) *faultnet.Injection {
	return k.rewrite(kmsg.DescribeTransactions, times, func(_ kmsg.Request, r kmsg.Response) {
		states := r.(*kmsg.DescribeTransactionsResponse).TransactionStates
		for i := range states {
			edit(&states[i])
		}
	})
}

func TestTimeoutAtASkippedEpochIsNoFenceBeforeTV2(t *testing.T) {
	for name, c := range map[string]struct {
		begin        func(*kit, *txnsession.Session)
		hasRenewed   bool
		skewMillis   int64
		isUnknowable bool
	}{
		"start time":  {begin: (*kit).beginWithOffsets},
		"marker":      {begin: (*kit).beginWithRecord, skewMillis: 300},
		"renewal tag": {begin: (*kit).beginWithOffsets, skewMillis: 300, hasRenewed: true},
		"no evidence": {begin: (*kit).beginWithOffsets, skewMillis: 300, isUnknowable: true},
	} {
		t.Run(name, func(t *testing.T) {
			onSkippingTV0(t, func(t *testing.T, k *kit) {
				skew := k.editDescribed(forever, func(st *kmsg.DescribeTransactionsResponseTransactionState) {
					st.StartTimestamp += c.skewMillis
				})
				s := k.ready("id", timesOut)
				if c.hasRenewed {
					require.NoError(t, s.Initialize(k.Ctx()))
				}
				c.begin(k, s)
				k.outliveTimeout(s)
				err := k.writer(s).write(1, "rejected")
				require.Error(t, err)
				require.False(t, txnsession.IsFenced(err), "%v", err)
				require.NoError(t, skew.WaitHits(k.Ctx(), 1))
				err = s.Abort(k.Ctx())
				if c.isUnknowable {
					require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
					return
				}
				require.NoError(t, err)
				k.commitNext(s, "next")
				require.Equal(t, []string{"next"}, k.committed())
			})
		})
	}
}

func TestPoolContinuesAtASkippedEpochBeforeTV2(t *testing.T) {
	onSkippingTV0(t, func(t *testing.T, k *kit) {
		p := k.pool(1, timesOut)
		s := k.acquireOpen(p, "lost")
		k.outliveTimeout(s)
		require.Error(t, findByCommit(k, s, nil))
		p.Release(s)
		require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
		require.Equal(t, []string{"next"}, k.committed())
	})
}

// The coordinator reports the second bump before it has stored the abort.
func TestSessionWaitsForAnAbortAtASkippedEpoch(t *testing.T) {
	onSkippingTV0(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "lost", timesOut)
		k.outliveTimeout(s)
		storing := k.editDescribed(5, func(st *kmsg.DescribeTransactionsResponseTransactionState) { st.State = "Ongoing" })
		err := k.sendOffsets(k.Ctx(), s)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
		require.NoError(t, storing.WaitHits(k.Ctx(), 5))
		require.NoError(t, s.Abort(k.Ctx()))
		k.commitNext(s, "next")
	})
}

func TestSuccessorsAbortIsNoSkippedEpochBeforeTV2(t *testing.T) {
	otherTag := func(k *kit) *txnsession.Session { return k.takeOver("id", timesOut) }
	sameTag := func(k *kit) *txnsession.Session { return k.takeOverWithSameTag("id") }
	renewedWithSameTag := func(k *kit) *txnsession.Session {
		next := sameTag(k)
		require.NoError(k, next.Initialize(k.Ctx()))
		return next
	}
	unsent := func(k *kit, s *txnsession.Session) {
		require.NoError(k, s.Initialize(k.Ctx()))
		require.NoError(k, s.Begin(k.Ctx()))
		cut := k.inject(kmsg.AddOffsetsToTxn, faultnet.CutBefore, forever, 0)
		require.Error(k, k.sendOffsets(k.until(cut, 2), s))
		cut.Remove()
	}
	for name, c := range map[string]struct {
		begin     func(*kit, *txnsession.Session)
		successor func(*kit) *txnsession.Session
		hasOurAge bool // the successor's transaction seems to start during the zombie's registration
		isOverdue bool
		isProven  bool // otherwise the owner is unknowable
	}{
		"other tag":                 {(*kit).beginWithOffsets, otherTag, true, true, true},
		"same tag, marker":          {(*kit).beginWithRecord, sameTag, true, true, true},
		"same tag, before timeout":  {(*kit).beginWithOffsets, sameTag, true, false, true},
		"same tag, no marker":       {(*kit).beginWithOffsets, sameTag, false, true, false},
		"same tag in a renewal too": {unsent, renewedWithSameTag, false, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				zombie := k.ready("id", timesOut)
				c.begin(k, zombie)
				start := k.describe("id").StartTimestamp
				idleFor(100 * time.Millisecond)
				next := c.successor(k)
				k.beginWithRecord(next)
				require.NoError(t, next.Abort(k.Ctx()))
				st := k.describe("id")
				require.Equal(t, "CompleteAbort", st.State)
				require.Equal(t, zombie.ProducerEpoch()+2, st.ProducerEpoch)
				if c.hasOurAge {
					k.editDescribed(forever, func(st *kmsg.DescribeTransactionsResponseTransactionState) { st.StartTimestamp = start })
				}
				if c.isOverdue {
					idleFor(2 * time.Second)
				}
				err := zombie.Abort(k.Ctx())
				require.True(t, txnsession.IsFatal(err), "%v", err)
				require.Equal(t, c.isProven, txnsession.IsFenced(err), "%v", err)
				k.commitNext(next, "successor's")
			})
		})
	}
}

// Its start time shows that the open transaction at the epoch after the next is not being aborted.
func TestSuccessorsOpenTransactionIsNoSkippedEpoch(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		zombie, _ := k.open("id", "lost", timesOut)
		next := k.takeOverWithSameTag("id")
		idleFor(5 * time.Second)
		k.beginWithRecord(next)
		require.Equal(t, zombie.ProducerEpoch()+2, k.describe("id").ProducerEpoch)
		err := k.sendOffsets(k.Ctx(), zombie)
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, next.Commit(k.Ctx()))
	})
}

// The commit was applied, and a successor's aborted transaction seems to have the same start time.
func TestCommitInDoubtIsNotAbortedBySkippedEpochBeforeTV2(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.ready("id", timesOut)
		k.beginWithOffsets(s)
		start := k.describe("id").StartTimestamp
		k.leaveUnresolved(s, faultnet.CutAfter)
		k.takeOverWithSameTag("id")
		next := k.takeOverWithSameTag("id")
		k.beginWithOffsets(next)
		require.NoError(t, next.Abort(k.Ctx()))
		require.Equal(t, s.ProducerEpoch()+2, k.describe("id").ProducerEpoch)
		k.editDescribed(forever, func(st *kmsg.DescribeTransactionsResponseTransactionState) { st.StartTimestamp = start })
		idleFor(2 * time.Second)
		verdict, _ := k.outcome(s)
		require.Equal(t, txnsession.Unknown, verdict)
	})
}
