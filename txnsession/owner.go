package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// A broker rejects a session's epoch after a takeover, but also after the session's transaction has timed out, and
// after one of its own requests has taken effect unnoticed. Three files tell these apart:
//
//	owner_tenure.go  what a session remembers of its own requests
//	owner.go         queries the coordinator, and reduces everything known to ownerFacts
//	owner_rules.go   judges those facts, without I/O

const (
	// abortLimit bounds the wait for an abort that the coordinator seems to have begun.
	abortLimit = 2 * time.Second
	// markerLimit bounds a marker search that serves only to find the owner. The partition may have no leader.
	markerLimit = 1500 * time.Millisecond
	// maxClockSkew is how far a coordinator's clock may differ from ours for start times to be compared.
	maxClockSkew = 2 * time.Second
)

// ownerInquiry collects the facts about the owner of a transactional ID.
type ownerInquiry struct {
	s    *Session
	held identity // the latest identity that is known to be the session's

	// The last transaction of held is the application's or the marker repair's, so at most one of these is set.
	t      *transaction
	repair *unendedRepair

	st  txnState
	err error // why st is missing

	marker     marker // of t; its verdict is Unknown unless a search has found it
	isSearched bool
	bumpsTwice bool

	abortMaySkip bool // st has the epoch after the next, and an abort by its coordinator may explain that
}

// whoOwns queries the coordinator for the owner of the transactional ID. held is an identity of this session, and
// ours is the latest one that is known to be. err says why the coordinator has reported no state.
func (s *Session) whoOwns(ctx context.Context, held identity) (who owner, ours identity, err error) {
	q := s.newOwnerInquiry(held)
	q.describe(ctx)
	if who = q.conclude(ctx); who == ownerUs {
		return who, q.st.Identity(), nil
	}
	return who, q.held, q.err
}

func (s *Session) newOwnerInquiry(held identity) *ownerInquiry {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := &ownerInquiry{s: s, held: s.tenure.latest(held)}
	switch repair := s.tenure.repair; {
	case repair != nil && repair.of == q.held:
		q.repair = repair
	case s.txn != nil && s.txn.ident == q.held:
		q.t = s.txn
	}
	return q
}

// describe gets the coordinator's state, and its release if that is needed to interpret the state.
//
// Kafka 4.0.0 aborts a transaction of epoch 3 at epoch 5, after a timeout or for an InitProducerId. Its markers have
// epoch 5 too, and the timeout and start time stay the same. But every release also reports an abort at epoch 5 if
// a successor has got epoch 4 and has aborted a transaction of its own. So the release only makes the first
// explanation possible, and ownerRules require evidence for it.
func (q *ownerInquiry) describe(ctx context.Context) {
	q.pollState(ctx)
	isAbortAfterNext := q.err == nil && q.st.IsAbort() && q.held.SkipsTo(q.st.Identity())
	if isAbortAfterNext && q.facts().mayBeOurTxn() {
		q.abortMaySkip, q.err = q.s.tc.AbortMaySkipEpoch(ctx, q.s.id)
	}
}

// pollState gets the coordinator's state, and polls while that may be about to change to an abort.
func (q *ownerInquiry) pollState(ctx context.Context) {
	s := q.s
	for began := time.Now(); ; {
		q.st, q.err = coordinator.DescribeConfirmed(ctx, s.tc, s.id)
		s.ledger.Observe(q.st)
		s.mu.Lock()
		s.tenure.observe(q.held, q.st)
		s.mu.Unlock()
		if !q.facts().mayBeTimingOut() || time.Since(began) > abortLimit {
			return
		}
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			q.st, q.err = txnState{}, context.Cause(ctx)
			return
		}
	}
}

// findMarker searches for the marker of t, and keeps it as a fact.
func (q *ownerInquiry) findMarker(ctx context.Context, t *transaction) (marker, error) {
	m, err := q.s.searchMarker(ctx, t)
	if t == q.t {
		q.marker, q.isSearched = m, true
	}
	return m, err
}

// conclude returns the owner. It first gets the facts that cost a request, if they can change the result. If ctx
// interrupts that, the owner is unclear and q.err is set.
func (q *ownerInquiry) conclude(ctx context.Context) owner {
	isUndecided := func() bool { return q.t != nil && !q.t.view().isResumed() && q.facts().isUnexplainedAbort() }
	switch {
	case q.t != nil && q.abortMaySkip: // a marker can also disprove what the other facts suggest
		q.addMarker(ctx)
	case isUndecided():
		q.bumpsTwice = q.s.takeoverBumpsTwice(ctx)
		if isUndecided() {
			q.addMarker(ctx)
		}
	default:
		return judgeOwner(q.facts()).owner
	}
	if ctx.Err() != nil {
		q.err = context.Cause(ctx)
	}
	return judgeOwner(q.facts()).owner
}

// addMarker searches for the marker of q.t, unless that has been done.
func (q *ownerInquiry) addMarker(ctx context.Context) {
	if q.isSearched {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, markerLimit)
	defer cancel()
	_, _ = q.findMarker(ctx, q.t) // without a marker, the other facts decide
}

// facts reduces what is known by now.
func (q *ownerInquiry) facts() ownerFacts {
	switch {
	case errors.Is(q.err, kerr.TransactionalIDNotFound):
		return ownerFacts{epoch: epochForgotten}
	case q.err != nil:
		return ownerFacts{epoch: epochUnreported}
	}
	s := q.s
	s.mu.Lock()
	defer s.mu.Unlock()
	f := ownerFacts{
		epoch: compareEpochs(q.held, q.st.Identity()), state: reportedState(q.st), lastInit: s.tenure.lastInit(q.held, q.st),
		bumpsTwice: q.bumpsTwice, mayHaveOpened: s.tenure.mayHaveOpened(q.held),
		hasTakeoverTag: s.tagsTimeout(takeover) && s.tenure.hasTakeoverTag(q.st), mayHaveSentAbort: s.tenure.hasFailedInit(),
	}
	f.cannotBeAborting = s.cfg.twoPhase && !s.heartbeats.enabled && !s.tenure.renewal.isLost
	// After the last epoch, the end of a transaction and a takeover both lead to a new producer ID.
	followsInit := f.state == stateEmpty || f.lastInit == initForeign
	switch {
	case f.lastInit == initOurRevival:
		f.epoch = epochNext
	case q.st.ProducerID != q.held.ID && followsInit:
		f.epoch = epochLater
	}
	if t := q.t; t != nil {
		f.tv2, f.txn = t.tv2(), t.standingLocked(q.marker, q.st)
		f.start = t.compareStartLocked(q.st.StartTimestamp)
		f.isOverdue = s.isOverdueLocked(t.began)
		isPartlyStaged := t.staged && !t.registered // its registration may have succeeded
		// A late request would have joined a transaction that is open.
		f.mayHaveOpened = (f.mayHaveOpened || isPartlyStaged) && f.txn != txnOpen
	}
	if q.repair != nil {
		f.start = compareStart(q.st.StartTimestamp, q.repair.opening)
		f.isOverdue = s.isOverdueLocked(q.repair.opening.From)
		f.mayHaveOpened = true
	}
	if s.tenure.sawOpen(q.held, q.st) {
		f.start = startSeen
	}
	if q.abortMaySkip && !q.markerDisprovesSkipLocked(f.mayHaveOpened) {
		f.epoch = epochSkipped
	}
	return f
}

// markerDisprovesSkipLocked reports whether the session's transaction has ended before the abort that the coordinator
// reports, and no later one of the session can have been open. s.mu is held.
func (q *ownerInquiry) markerDisprovesSkipLocked(mayHaveOpened bool) bool {
	if q.t == nil {
		return false
	}
	m := q.t.knownMarkerLocked(q.marker)
	switch epoch := m.Evidence.ProducerEpoch; {
	case m.Verdict == Unknown:
		return false
	case epoch == q.held.Epoch:
		return !mayHaveOpened
	default:
		return epoch != q.st.ProducerEpoch
	}
}

func compareEpochs(held, now identity) epochReport {
	switch {
	case now == held:
		return epochHeld
	case held.LeadsTo(now):
		return epochNext
	case now.ID == held.ID && now.Epoch < held.Epoch:
		return epochEarlier
	}
	return epochLater
}

func reportedState(st txnState) stateReport {
	switch {
	case st.IsEmpty():
		return stateEmpty
	case st.IsCommit():
		return stateCommitted
	case st.IsAbort():
		return stateAborted
	}
	return stateOngoing
}

// knownMarkerLocked returns found, or else the marker that an earlier search has found. s.mu is held.
func (t *transaction) knownMarkerLocked(found marker) marker {
	if found.Verdict == Unknown && t.stage == stageEnded && t.evidence.Source == "marker" {
		found.Outcome = Outcome{t.verdict, t.evidence}
	}
	return found
}

// standingLocked returns what t may have done to the epoch. m is its marker, if that has just been found. s.mu is held.
func (t *transaction) standingLocked(m marker, st txnState) txnStanding {
	hasEnded := t.stage == stageEnded
	m = t.knownMarkerLocked(m)
	hasBumped := m.Verdict != Unknown && m.Evidence.ProducerEpoch != t.ident.Epoch
	wasSeenAtItsEpoch := t.evidence.Source != "none" && t.evidence.ProducerEpoch == t.ident.Epoch
	endedInPlace := m.Verdict == Committed || hasEnded && wasSeenAtItsEpoch
	isEmptyHandOff := t.tv2() && t.isPrepared() && !t.worked
	mayHaveEnded := hasEnded || t.endInDoubt || t.isPrepared()
	switch {
	case t.tv2() && t.isResumed() && m.isTimeout(st):
		return txnTimedOut
	case hasBumped:
		return txnBumped
	case isEmptyHandOff && st.IsAbort(): // a committer that has only its identity aborts it with a request
		return txnPending
	case !t.worked:
		return txnNone
	case t.tv2() && t.isPrepared() && !t.s.cfg.twoPhase:
		return txnPrepared
	case t.tv2() && t.registered && !t.isPrepared():
		return txnOpen
	case t.tv2() && mayHaveEnded:
		return txnEndInDoubt
	case t.tv2(): // even a rejected request may have registered it
		return txnPending
	case endedInPlace:
		return txnNone
	case m.Verdict == Aborted:
		return txnAbortedInPlace
	case t.isPrepared(), t.registered && mayHaveEnded:
		return txnEndInDoubt
	case t.registered:
		return txnOpen
	case t.stage < stageSealed: // a request may be in flight
		return txnPending
	}
	return txnNone
}

// compareStartLocked compares a start time that the coordinator reports with the time at which t was opened. s.mu is held.
func (t *transaction) compareStartLocked(millis int64) startReport {
	if t.stored.StartMillis != 0 && t.stored.StartMillis == millis {
		return startSeen
	}
	return compareStart(millis, t.opening)
}

// compareStart compares a start time that the coordinator reports with the opening of a transaction of the session.
func compareStart(millis int64, opening coordinator.Opening) startReport {
	start := time.UnixMilli(millis)
	switch {
	case opening.By.IsZero(), start.Before(opening.From.Add(-maxClockSkew)):
		return startUnusable
	case millis < opening.From.UnixMilli():
		return startSoonBefore
	case !start.After(opening.By):
		return startDuringRegistration
	case start.After(time.Now()):
		return startUnusable
	case !start.After(opening.By.Add(maxClockSkew)):
		return startSoonAfter
	}
	return startLater
}

// isOverdueLocked reports whether the coordinator may have aborted a transaction for its age. s.mu is held.
func (s *Session) isOverdueLocked(began time.Time) bool {
	timeout := s.taggedTimeoutLocked()
	if s.heartbeats.enabled {
		timeout = min(timeout, s.cfg.sessionTimeout)
	}
	return wait.Age(began) >= timeout
}

// takeoverBumpsTwice reports whether the coordinator is Kafka's: unlike Redpanda's, its broker has WriteTxnMarkers.
func (s *Session) takeoverBumpsTwice(ctx context.Context) bool {
	node, err := s.tc.Coordinator(ctx, transport.TxnCoordinator(s.id))
	if err != nil {
		return false
	}
	versions, err := s.tc.NodeVersions(ctx, node, false)
	return err == nil && versions.MaxVersion(int16(kmsg.WriteTxnMarkers)) >= 0
}

// describe queries the coordinator for the state of the transactional ID. It is
// read-only, so a fenced session may call it too.
//
// The response may be stale. Use coordinator.DescribeConfirmed for any conclusion about the
// outcome or the owner.
func (s *Session) describe(ctx context.Context) (txnState, error) {
	lane := s.lane
	select {
	case <-s.closed:
		lane = s.tc.LaneOf(s.id) // a dedicated lane is closed by now, but Outcome is still legal
	default:
	}
	return coordinator.Describe(ctx, lane, s.id)
}
