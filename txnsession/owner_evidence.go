package txnsession

import (
	"time"

	"github.com/ktxn/ktxn/internal/txn/owner"
	"github.com/ktxn/ktxn/internal/wait"
)

// facts returns what the inquiry knows by now. It does no I/O.
func (q *ownerInquiry) facts() owner.Facts {
	q.s.mu.Lock()
	defer q.s.mu.Unlock()
	return q.s.tenure.Facts(q.evidenceLocked())
}

// evidenceLocked copies what package owner needs from the inquiry and its session. The session's mu is held.
func (q *ownerInquiry) evidenceLocked() owner.Evidence {
	s := q.s
	e := owner.Evidence{
		Held:          q.held,
		State:         q.st,
		Err:           q.err,
		Empty:         q.empty,
		Timeout:       s.abortAgeLocked(),
		NeverTimesOut: s.cfg.twoPhase && !s.heartbeats.enabled,
		TagsTakeover:  s.tagsTimeout(owner.Takeover),
		IsEarlyAbort:  s.yield != nil && s.yield.earlyAbort == q.st.Identity(),
		BumpsTwice:    q.bumpsTwice,
		AbortMaySkip:  q.abortMaySkip,
	}
	if q.t != nil {
		e.Txn = q.t.snapshotLocked(q.marker, q.st)
	}
	return e
}

// snapshotLocked returns what package owner needs to know of t. found is its marker, if a search has just found that,
// and st is the coordinator's state. s.mu is held.
func (t *transaction) snapshotLocked(found marker, st txnState) *owner.Txn {
	m := t.knownMarkerLocked(found)
	snapshot := &owner.Txn{
		TV2:               t.tv2(),
		IsPrepared:        t.isPrepared(),
		IsTwoPhase:        t.s.cfg.twoPhase,
		HasWork:           t.hasWork,
		IsRegistered:      t.registered,
		IsStaged:          t.staged,
		IsSealed:          t.stage >= stageSealed,
		HasEnded:          t.stage == stageEnded,
		EndInDoubt:        t.endInDoubt,
		WasSeenAtItsEpoch: t.evidence.Source != "none" && t.evidence.ProducerEpoch == t.ident.Epoch,
		HasTimedOut:       t.tv2() && t.isResumed() && m.isTimeout(st),
		Began:             t.began,
		Opening:           t.opening,
		StartMillis:       t.stored.StartMillis,
	}
	if m.Verdict != Unknown {
		snapshot.Marker = &owner.Marker{IsCommit: m.Verdict == Committed, Epoch: m.Evidence.ProducerEpoch}
	}
	return snapshot
}

// knownMarkerLocked returns found, or else the marker that an earlier search has found. s.mu is held.
func (t *transaction) knownMarkerLocked(found marker) marker {
	if found.Verdict == Unknown && t.stage == stageEnded && t.evidence.Source == "marker" {
		found.Outcome = Outcome{t.verdict, t.evidence}
	}
	return found
}

// isOverdueLocked reports whether the coordinator may have aborted a transaction for its age. s.mu is held.
func (s *Session) isOverdueLocked(began time.Time) bool {
	return wait.Age(began) >= s.abortAgeLocked()
}

// abortAgeLocked returns the age at which the coordinator may abort a transaction. s.mu is held.
func (s *Session) abortAgeLocked() time.Duration {
	timeout := s.taggedTimeoutLocked()
	if s.heartbeats.enabled {
		timeout = min(timeout, s.cfg.sessionTimeout)
	}
	return timeout
}

// taggedTimeoutLocked returns the session's timeout, less its tag. s.mu is held.
func (s *Session) taggedTimeoutLocked() time.Duration {
	if acknowledged := s.tenure.Timeout(); acknowledged > 0 {
		return min(s.timeoutLocked(), acknowledged)
	}
	return s.timeoutLocked()
}
