package txnsession

import (
	"cmp"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// TestOwnerOfTheTransactionalID covers the step from a session's state to the facts.
func TestOwnerOfTheTransactionalID(t *testing.T) {
	state := func(s string, id int64, epoch int16) txnState {
		return txnState{State: s, ProducerID: id, ProducerEpoch: epoch}
	}
	session := func(epoch, version int16, setUp func(*Session, *transaction)) *Session {
		s := &Session{ident: identity{ID: 7, Epoch: epoch}, tenure: owner.NewTenure(), cfg: config{txnTimeout: time.Minute}}
		s.txn = s.newTransaction(s.ident, version)
		setUp(s, s.txn)
		return s
	}
	idle := func(*Session, *transaction) {}
	open := func(_ *Session, t *transaction) { t.hasWork, t.registered = true, true }
	ending := func(_ *Session, t *transaction) { t.hasWork, t.registered, t.endInDoubt = true, true, true }
	lostInit := func(s *Session, _ *transaction) {
		s.tenure.RecordRenewal(s.ident, s.ident, owner.InitTimeout{}, transport.Result{Err: os.ErrClosed, NoResponse: true}, false)
	}
	lostInitAfterEnd := func(s *Session, _ *transaction) {
		s.tenure.RecordRenewal(s.ident, identity{ID: 7, Epoch: 4}, owner.InitTimeout{}, transport.Result{Err: os.ErrClosed, NoResponse: true}, false)
	}
	for _, c := range []struct {
		name string
		s    *Session
		st   txnState
		err  error
		want owner.Who
	}{
		{"our transaction is open", session(3, 2, open), state("Ongoing", 7, 3), nil, owner.Us},
		{"our transaction was committed", session(3, 2, ending), state("CompleteCommit", 7, 4), nil, owner.Us},
		{"our transaction timed out", session(3, 2, open), state("PrepareAbort", 7, 4), nil, owner.Us},
		{"our transaction has ended, and the broker forgets how", session(3, 2, ending), state("Empty", 7, 4), nil, owner.Us},
		{"somebody found our last epoch's transaction open", session(32766, 2, open), state("Empty", 8, 0), nil, owner.Other},
		{"somebody has initialized", session(3, 2, idle), state("Empty", 7, 4), nil, owner.Other},
		{"and works", session(3, 2, idle), state("Ongoing", 7, 4), nil, owner.Other},
		{"and has committed", session(3, 2, idle), state("CompleteCommit", 7, 5), nil, owner.Other},
		{"and has exhausted the epochs", session(3, 2, open), state("CompleteCommit", 8, 0), nil, owner.Other},
		{"our transaction was the last of its producer ID", session(32766, 2, ending), state("CompleteCommit", 8, 0), nil, owner.Us},
		{"the response is older than what we hold", session(3, 2, open), state("CompleteCommit", 7, 2), nil, owner.Unclear},
		{"forgotten", session(3, 2, idle), txnState{}, kerr.TransactionalIDNotFound, owner.Nobody},
		{"our own Initialize has got no response", session(3, 2, lostInit), state("Empty", 7, 4), nil, owner.Unclear},
		{"nor has the end before it", session(3, 2, lostInitAfterEnd), state("Empty", 7, 5), nil, owner.Unclear},
		{"and the Initialize has not arrived", session(3, 0, lostInitAfterEnd), state("CompleteAbort", 7, 4), nil, owner.Us},
		{"TV0: our transaction timed out", session(3, 0, open), state("CompleteAbort", 7, 4), nil, owner.Us},
		{"TV0: and is about to be aborted", session(3, 0, open), state("Ongoing", 7, 4), nil, owner.Unclear},
		{"TV0: ours timed out, or somebody aborted after its commit", session(3, 0, ending), state("CompleteAbort", 7, 4), nil, owner.Unknowable},
		{"TV0: somebody has aborted, we had nothing open", session(3, 0, idle), state("CompleteAbort", 7, 4), nil, owner.Other},
		{"TV0: somebody has committed", session(3, 0, open), state("CompleteCommit", 7, 4), nil, owner.Other},
		{"TV0: somebody found ours open", session(3, 0, open), state("Empty", 7, 5), nil, owner.Other},
		{"no response", session(3, 2, open), txnState{}, errors.New("no response"), owner.Unclear},
	} {
		q := c.s.newOwnerInquiry(c.s.ident)
		q.st, q.err, q.bumpsTwice = c.st, c.err, true
		require.Equal(t, c.want, q.facts().Owner(), c.name)
	}
}

// Each case sets one property of a transaction, so that two swapped fields fail.
func TestSnapshotCopiesEachFieldOfATransaction(t *testing.T) {
	at := time.Unix(1, 0)
	inMarker := Evidence{Source: "marker", ProducerEpoch: 4}
	for name, c := range map[string]struct {
		txn  transaction
		want owner.Txn
	}{
		"new":          {},
		"TV2":          {transaction{version: 2}, owner.Txn{TV2: true}},
		"prepared":     {transaction{custody: custodyPrepared}, owner.Txn{IsPrepared: true}},
		"two phases":   {transaction{s: &Session{cfg: config{twoPhase: true}}}, owner.Txn{IsTwoPhase: true}},
		"work":         {transaction{hasWork: true}, owner.Txn{HasWork: true}},
		"registered":   {transaction{registered: true}, owner.Txn{IsRegistered: true}},
		"staged":       {transaction{staged: true}, owner.Txn{IsStaged: true}},
		"flushing":     {transaction{stage: stageFlush}, owner.Txn{}},
		"sealed":       {transaction{stage: stageSealed}, owner.Txn{IsSealed: true}},
		"ended":        {transaction{stage: stageEnded}, owner.Txn{IsSealed: true, HasEnded: true}},
		"end in doubt": {transaction{endInDoubt: true}, owner.Txn{EndInDoubt: true}},
		"seen":         {transaction{evidence: Evidence{Source: "describe", ProducerEpoch: 3}}, owner.Txn{WasSeenAtItsEpoch: true}},
		"not seen":     {transaction{evidence: Evidence{Source: "none", ProducerEpoch: 3}}, owner.Txn{}},
		"began":        {transaction{began: at}, owner.Txn{Began: at}},
		"opened":       {transaction{opening: coordinator.Opening{By: at}}, owner.Txn{Opening: coordinator.Opening{By: at}}},
		"start time":   {transaction{stored: PreparedTxn{StartMillis: 9}}, owner.Txn{StartMillis: 9}},
		"marker of an earlier search": {
			transaction{stage: stageEnded, verdict: Committed, evidence: inMarker},
			owner.Txn{IsSealed: true, HasEnded: true, Marker: &owner.Marker{IsCommit: true, Epoch: 4}},
		},
	} {
		c.txn.s = cmp.Or(c.txn.s, new(Session))
		c.txn.ident = identity{ID: 7, Epoch: 3}
		require.Equal(t, &c.want, c.txn.snapshotLocked(marker{}, txnState{}), name)
	}

	atTimeout := marker{Outcome{Aborted, inMarker}, time.Minute}
	st := txnState{State: "CompleteAbort", TimeoutMillis: 60_000}
	txn := transaction{s: new(Session), version: 2, custody: custodyPrepared}
	require.Equal(t, &owner.Marker{Epoch: 4}, txn.snapshotLocked(atTimeout, st).Marker)
	require.False(t, txn.snapshotLocked(atTimeout, st).HasTimedOut)
	txn.custody = custodyResumed
	require.True(t, txn.snapshotLocked(atTimeout, st).HasTimedOut)
}

// Each step changes one property of a session or its inquiry.
func TestEvidenceCopiesEachFieldOfASession(t *testing.T) {
	s := &Session{tenure: owner.NewTenure(), cfg: config{txnTimeout: time.Minute, sessionTimeout: time.Second}}
	q := &ownerInquiry{
		s: s, held: identity{ID: 7, Epoch: 3}, empty: new(coordinator.Opening),
		st: txnState{ProducerID: 7, ProducerEpoch: 4}, err: os.ErrClosed,
	}
	want := owner.Evidence{Held: q.held, State: q.st, Err: q.err, Empty: q.empty, Timeout: time.Minute, TagsTakeover: true}
	require.Equal(t, want, q.evidenceLocked())

	q.bumpsTwice = true
	want.BumpsTwice = true
	require.Equal(t, want, q.evidenceLocked())

	q.abortMaySkip = true
	want.AbortMaySkip = true
	require.Equal(t, want, q.evidenceLocked())

	s.yield = &yield{earlyAbort: q.held}
	require.Equal(t, want, q.evidenceLocked())
	s.yield.earlyAbort = q.st.Identity()
	want.IsEarlyAbort = true
	require.Equal(t, want, q.evidenceLocked())

	s.tenure.RecordTakeover(owner.InitTimeout{Millis: 59_998}, transport.LateTakeovers{})
	want.Timeout = 59_998 * time.Millisecond
	require.Equal(t, want, q.evidenceLocked())

	s.cfg.twoPhase = true
	want.NeverTimesOut = true
	want.TagsTakeover = false
	require.Equal(t, want, q.evidenceLocked())

	s.heartbeats.enabled = true
	want.NeverTimesOut = false
	want.Timeout = time.Second
	require.Equal(t, want, q.evidenceLocked())
}
