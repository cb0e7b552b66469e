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
// after one of its own requests has taken effect unnoticed. Four files tell these apart:
//
//	owner_tenure.go  what a session remembers of its own requests
//	owner.go         queries the coordinator, and searches for a marker if that can help
//	owner_facts.go   reduces everything known to ownerFacts
//	owner_rules.go   judges those facts, without I/O

const (
	// abortLimit bounds the wait for an abort that the coordinator seems to have begun.
	abortLimit = 2 * time.Second
	// markerLimit bounds a marker search that serves only to find the owner. The partition may have no leader.
	markerLimit = 1500 * time.Millisecond
)

// ownerInquiry collects the facts about the owner of a transactional ID.
type ownerInquiry struct {
	s    *Session
	held identity // the latest identity that is known to be the session's

	// The last transaction of held is the application's or the marker repair's, so at most one of these is set.
	t      *transaction
	repair *unendedRepair

	st  txnState // the coordinator's state of the ID
	err error    // why st is missing

	marker     marker // the marker of t; its verdict is Unknown unless a search has found it
	isSearched bool   // a search for that marker has run, with or without success
	bumpsTwice bool   // the result of takeoverBumpsTwice; false unless conclude has needed it

	abortMaySkip bool // st has the epoch after the next, and an abort by its coordinator may explain that
}

// whoOwns queries the coordinator for the owner of the transactional ID. held is an identity of this session, and
// ours is the latest one that is known to be. err says why the coordinator has reported no state.
func (s *Session) whoOwns(ctx context.Context, held identity) (who owner, ours identity, err error) {
	q := s.newOwnerInquiry(held)
	q.describe(ctx)
	who = q.conclude(ctx)
	if who == ownerUs {
		return who, q.st.Identity(), nil
	}
	return who, q.held, q.err
}

// newOwnerInquiry returns an inquiry about the latest identity that is known to follow from held. It does no I/O.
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

// describe gets the coordinator's state, and also its Kafka release if that is needed to interpret the state.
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
	began := time.Now()
	for {
		q.st, q.err = coordinator.DescribeConfirmed(ctx, s.tc, s.id)
		s.ledger.Observe(q.st)
		s.mu.Lock()
		s.tenure.observe(q.held, q.st)
		s.mu.Unlock()
		if !q.facts().mayBeTimingOut() || time.Since(began) > abortLimit {
			return
		}
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			q.st = txnState{}
			q.err = context.Cause(ctx)
			return
		}
	}
}

// findMarker searches for the marker of t. If t is the inquiry's transaction, it keeps the result as a fact.
func (q *ownerInquiry) findMarker(ctx context.Context, t *transaction) (marker, error) {
	m, err := q.s.searchMarker(ctx, t)
	if t == q.t {
		q.marker = m
		q.isSearched = true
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

// maxClockSkew is how far a coordinator's clock may differ from ours for start times to be compared.
const maxClockSkew = 2 * time.Second

// facts returns what the inquiry knows by now, in the form that judgeOwner needs. It does no I/O.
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
		epoch:            compareEpochs(q.held, q.st.Identity()),
		state:            reportedState(q.st),
		lastInit:         s.tenure.lastInit(q.held, q.st),
		hasTakeoverTag:   s.tagsTimeout(takeover) && s.tenure.hasTakeoverTag(q.st),
		mayHaveOpened:    s.tenure.mayHaveOpened(q.held),
		cannotBeAborting: s.cfg.twoPhase && !s.heartbeats.enabled && !s.tenure.renewal.isLost,
		mayHaveSentAbort: s.tenure.hasFailedInit(),
		bumpsTwice:       q.bumpsTwice,
	}
	// After the last epoch, the end of a transaction and a takeover both lead to a new producer ID.
	followsInit := f.state == stateEmpty || f.lastInit == initForeign
	switch {
	case f.lastInit == initOurRevival:
		f.epoch = epochNext
	case q.st.ProducerID != q.held.ID && followsInit:
		f.epoch = epochLater
	}
	if t := q.t; t != nil {
		f.tv2 = t.tv2()
		f.txn = t.standingLocked(q.marker, q.st)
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

// compareEpochs says how now, the coordinator's identity, relates to held, the session's.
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

// standingLocked returns what t may have done to the epoch. found is its marker, if a search has just found that,
// and st is the coordinator's state. s.mu is held.
func (t *transaction) standingLocked(found marker, st txnState) txnStanding {
	m := t.knownMarkerLocked(found)
	hasTimedOut := t.tv2() && t.isResumed() && m.isTimeout(st)
	markerHasOtherEpoch := m.Verdict != Unknown && m.Evidence.ProducerEpoch != t.ident.Epoch
	// A committer that has only the identity of an empty transaction cannot know that it is empty. It sends an
	// abort, which bumps the epoch.
	isEmptyHandOff := t.tv2() && t.isPrepared() && !t.hasWork
	switch {
	case hasTimedOut:
		return txnTimedOut
	case markerHasOtherEpoch:
		return txnBumped
	case isEmptyHandOff && st.IsAbort():
		return txnPending
	case !t.hasWork: // it has sent nothing that could open it
		return txnNone
	case t.tv2():
		return t.standingTV2Locked()
	}
	return t.standingPreTV2Locked(m)
}

// standingTV2Locked is standingLocked for a TV2 transaction that has work, and whose marker shows no bump. Every
// end of such a transaction bumps the epoch, unless an older client sends the EndTxn. s.mu is held.
func (t *transaction) standingTV2Locked() txnStanding {
	olderClientMayEnd := t.isPrepared() && !t.s.cfg.twoPhase
	onlyEndsWithBump := t.registered && !t.isPrepared()
	switch {
	case olderClientMayEnd:
		return txnPrepared
	case onlyEndsWithBump:
		return txnOpen
	case t.mayHaveEndedLocked():
		return txnEndInDoubt
	}
	return txnPending // no response has confirmed it, but even a rejected request may have registered it
}

// standingPreTV2Locked is standingLocked for a pre-TV2 transaction that has work, and whose marker m shows no bump.
// An EndTxn keeps the epoch there, so t can explain a later epoch only if it has stayed open until the coordinator
// aborted it. s.mu is held.
func (t *transaction) standingPreTV2Locked(m marker) txnStanding {
	wasSeenAtItsEpoch := t.evidence.Source != "none" && t.evidence.ProducerEpoch == t.ident.Epoch
	endedWithoutBump := m.Verdict == Committed || t.stage == stageEnded && wasSeenAtItsEpoch
	wasOpen := t.registered || t.isPrepared()
	mayBeRegistering := t.stage < stageSealed // a request that opens it may be in flight
	switch {
	case endedWithoutBump:
		return txnNone
	case m.Verdict == Aborted:
		return txnAbortedInPlace
	case wasOpen && t.mayHaveEndedLocked():
		return txnEndInDoubt
	case wasOpen:
		return txnOpen
	case mayBeRegistering:
		return txnPending
	}
	return txnNone // no registration was confirmed; tenure.mayHaveOpened covers one that got no response
}

// mayHaveEndedLocked reports whether t has ended, or an EndTxn may have ended it unnoticed: one of this session
// that is in doubt, or one of another process. s.mu is held.
func (t *transaction) mayHaveEndedLocked() bool {
	return t.stage == stageEnded || t.endInDoubt || t.isPrepared()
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
