package scheduler

import (
	"errors"
	"math"
	"slices"
	"time"
)

// probes is the last resort for a record that has failed for all of RetryFor while nothing shows
// whether other records succeed: the application is called with another record, and the output is
// dropped.
type probes[R comparable] struct {
	probeFor     *Record[R] // wants a probe
	probeNeed    need
	probeBackoff throttle

	// reserve is a good record that a share group keeps uncommitted during a search. No record waits
	// behind a failing one there, so nothing else would be left to probe with.
	reserve    *Record[R]
	reservedAt time.Time

	peeking        bool
	peekedBehind   R
	peekedBehindID recordID
	peeked         R
	peekedOffset   int64
	peekTokens     map[int64]uint64 // by offset, since a record may be peeked at again
}

// maxProbeDistance is how far behind a failing record a probe may be.
const maxProbeDistance = 1000

// seekEvidence follows the failure of a single record.
func (s *Scheduler[R]) seekEvidence(r *Record[R], n need) {
	mayUseSpare := s.cfg.CannotUndoCalls && s.active-s.activeAtSuccess >= s.cfg.RetryFor/sparesPerRetryFor
	if n != needTime && (s.isQuiet(r) || mayUseSpare) && !s.probeBackoff.until.After(s.now) {
		s.probeFor, s.probeNeed = r, n
	}
	s.fetchIfOutnumbered(r, n)
	if len(s.done) > 0 && s.reserve == nil { // concurrent calls may all have returned before this one
		if c := s.done[len(s.done)-1]; s.takeAsReserve(c) {
			s.done = without(s.done, c)
			s.countPending()
		}
	}
}

// isQuiet reports whether nothing has succeeded for so long that a failing record gets a probe.
func (s *Scheduler[R]) isQuiet(failing *Record[R]) bool {
	return s.active-s.activeAtSuccess >= max(s.cfg.RetryFor-failing.retry.inherited, s.cfg.MaxBackoff)
}

// isPeeked reports whether c probes a record that the member does not hold.
func (c *Call[R]) isPeeked() bool { return c.Probe && len(c.records) == 0 }

// startProbe reports whether it has started a probe.
func (s *Scheduler[R]) startProbe() bool {
	var none R
	if s.peeked != none && !s.stopping {
		c := &Call[R]{Records: []R{s.peeked}, Began: s.now, Probe: true, seq: s.nextSeq(), peekedOffset: s.peekedOffset}
		c.peekedBehind, s.peeked = s.peekedBehind, none
		s.run(c)
		return true
	}
	if s.repeats.isRecheckDue && !s.stopping {
		return s.startRepeat()
	}
	failing := s.probeFor
	if failing == nil || failing.state != queued || failing.retry == nil || !failing.retry.isSearched() || s.isDraining(failing.partition) {
		s.probeFor = nil
		return false
	}
	if s.cfg.isOrdered() && slices.ContainsFunc(s.running, func(c *Call[R]) bool { return c.hasPartition(failing.partition) }) {
		return false // rule 1; the probe follows those calls unless one succeeds
	}
	s.probeFor = nil
	if s.cfg.CannotUndoCalls {
		return s.startSpareOrRepeat(failing)
	}
	r := s.policy.chooseProbe(failing)
	if r == nil {
		return false
	}
	if r.call != nil {
		s.undo(r.call)
	}
	s.setState(r, running)
	c := s.newCall([]*Record[R]{r})
	c.Probe = true
	s.exclude(c)
	s.run(c)
	return true
}

func (s *Scheduler[R]) mayProbeWith(r *Record[R]) bool {
	mustWait := r.call != nil && r.call.Alone || r.retry != nil && r.retry.notBefore.After(s.now)
	return (r.state == queued || r.state == processed) && !mustWait && !s.lacksToken(r)
}

// lacksToken reports whether the probe needs a distinct record, and r has justified a dead letter already.
func (s *Scheduler[R]) lacksToken(r *Record[R]) bool {
	return s.probeNeed == needToken && s.tokens.isSpent(r.token)
}

// reserveOrPeek chooses a share group's probe. Without a reserve, it looks for a record that has not been delivered.
func (s *Scheduler[R]) reserveOrPeek(failing *Record[R]) *Record[R] {
	if s.reserve != nil && s.mayProbeWith(s.reserve) {
		return s.reserve
	}
	if s.reserve != nil && s.lacksToken(s.reserve) {
		s.releaseReserve() // it would wait until this member gets another record
	}
	s.peekBehind(failing)
	return nil
}

func (s *Scheduler[R]) peekBehind(r *Record[R]) {
	if !s.peeking && !slices.ContainsFunc(s.running, (*Call[R]).isPeeked) {
		s.peeking, s.peekedBehind, s.peekedBehindID = true, r.Value, r.id()
		s.emit(Peek[R]{Behind: r.Value})
	}
}

// probeBehind chooses a consumer group's probe.
func (s *Scheduler[R]) probeBehind(failing *Record[R]) *Record[R] {
	var best *Record[R]
	bestRank := math.MaxInt
	keys, postponed := make(map[uint64]bool), s.postponedKeys(failing.partition)
	for r, n := failing, 0; r != nil && n <= maxProbeDistance; r = r.next {
		if s.cfg.isForOther(r.Value) {
			continue
		}
		n++
		key, hasKey := s.cfg.Key(r.Value)
		rank := probeRank(r, hasKey && keys[key])
		keys[key] = keys[key] || hasKey
		isKeyPostponed := hasKey && postponed[key]
		if rank < bestRank && r != failing && !isKeyPostponed && !s.hasOwnTurn(r) && s.mayProbeWith(r) {
			best, bestRank = r, rank
		}
	}
	return best
}

// hasOwnTurn reports whether a record behind a failing one will be dealt with even without a probe.
func (s *Scheduler[R]) hasOwnTurn(r *Record[R]) bool {
	switch g := r.retry; {
	case g != nil && g.notice != nil:
		return true
	case r.bulk != 0 && !s.mayRunBulky(r):
		return false
	default:
		return r.isListed() || g != nil && g.isAlone() && !r.waits && r.state == queued
	}
}

// probeRank orders the candidates for a probe; the nearest of the lowest rank is chosen. A record
// that has overtaken the others before does no further harm. One with a new key overtakes no record
// of that key, and is less likely to fail for the same reason.
func probeRank[R comparable](r *Record[R], repeatsKey bool) int {
	rank := 4 * int(r.failedProbes)
	if r.isPostponed() {
		rank += 4 * r.retry.postponements
	}
	if r.token == 0 {
		rank += 2
	}
	if repeatsKey {
		rank++
	}
	return rank
}

func (s *Scheduler[R]) probeDone(c *Call[R], res *Result[R]) {
	s.backOff(&s.probeBackoff, searchBackoff, s.seq)
	switch m := res.MarkOf(c.Records[0]); {
	case m.Verdict == Postponed: // it is no evidence either way
		s.fail([]*Call[R]{c}, res)
	case res.Undo && m.Verdict != Retry:
		s.undo(c)
		s.applyMarks(nil, res, c)
	case m.Verdict != Accept:
		// A handler may reject a record without calling the service that is down.
		s.probeFailed(c, m.Err, res)
	case c.written || !s.isSuccessCertain():
		c.Accepted, s.trials = c.Records, append(s.trials, c)
	default:
		s.probeSucceeded(c)
	}
}

func (s *Scheduler[R]) trialDone(c *Call[R], outcome Outcome, res *Result[R]) {
	switch {
	case outcome == Succeeded && c.Probe:
		s.probeSucceeded(c)
	case outcome == Succeeded:
		s.succeeded(c)
		s.setReserve(c.records[0])
		s.undo(c)
	case c.Probe && res.Mark.Verdict == Retry:
		s.probeFailed(c, res.Mark.Err, res)
	default:
		s.fail([]*Call[R]{c}, res)
		s.undoAllIfEnding(res)
	}
}

func (s *Scheduler[R]) probeSucceeded(c *Call[R]) {
	s.noteSuccess(c.seq)
	switch {
	case c.repeatsCommitted:
		s.repeatSucceeded()
	case c.isPeeked():
		s.peekTokens[c.peekedOffset] = s.tokens.renew(s.peekTokens[c.peekedOffset])
		s.noteProbedAhead(c)
	}
	for _, r := range c.records {
		r.token, r.failedProbes = s.tokens.renew(r.token), 0
		if r.waits {
			r.partition.overtaken = max(r.partition.overtaken, r.seq)
		}
	}
	s.undo(c)
}

func (s *Scheduler[R]) probeFailed(c *Call[R], err error, res *Result[R]) {
	if c.repeatsCommitted {
		s.repeatFailed()
	} else {
		s.noteFailure(new(history))
	}
	for _, r := range c.records {
		if r.token != 0 && r.failedProbes == 0 {
			s.resets++ // it has succeeded before, so an outage has begun at some unknown time
		}
		r.noteFailedProbe()
	}
	s.undo(c)
	f := Failure{Op: s.cfg.CallOp, Records: 1, Backoff: s.probeBackoff.until.Sub(s.now), Err: s.cfg.describe(c.Records[0], err)}
	if res.Failure != nil {
		f.Op = res.Failure.Op
	}
	s.report(f)
}

func (r *Record[R]) noteFailedProbe() { r.failedProbes = min(r.failedProbes, math.MaxUint8-1) + 1 }

var errOvertaken = errors.New("the record has succeeded after a probe of a later one: " +
	"a handler that skips records up to the highest offset it has stored must check Tx.IsProbe or return Retriable errors")

func (s *Scheduler[R]) reportOvertaken(r *Record[R]) {
	r.partition.overtaken = 0
	s.report(Failure{Op: "overtaken", Records: 1, Err: s.cfg.describe(r.Value, errOvertaken)})
}

// wantsReserve reports whether a share group needs a record in reserve, or a newer one so that the
// current one can be committed.
func (s *Scheduler[R]) wantsReserve() bool {
	if !s.policy.needsReserve() || len(s.trials) > 0 || s.commit.Trial {
		return false
	}
	keep := s.cfg.MaxBackoff
	if s.reserve != nil && s.reserve.state != processed {
		keep = max(keep, s.cfg.RetryFor) // replacing it repeats a call
	}
	return s.reserve == nil || s.now.Sub(s.reservedAt) >= keep
}

func (s *Scheduler[R]) isReserveCandidate(c *Call[R]) bool {
	if len(c.records) != 1 || len(c.Accepted) != 1 || c.Alone || !s.wantsReserve() || s.tokens.isSpent(c.records[0].token) {
		return false
	}
	r := c.records[0]
	return !s.cfg.isForOther(r.Value) && (s.searched > 1 || r.retry == nil || !r.retry.isSearched())
}

// needsTrialForReserve reports whether a call's record should become the reserve, but its result
// cannot just be held back: it is in the transaction already, or its output may be rejected.
func (s *Scheduler[R]) needsTrialForReserve(c *Call[R]) bool {
	return (c.written || !s.isSuccessCertain()) && (len(s.done) == 0 || !s.open) && s.isReserveCandidate(c)
}

// takeAsReserve reports whether a processed call is held back as the reserve.
func (s *Scheduler[R]) takeAsReserve(c *Call[R]) bool {
	if c.written || !c.counted || !s.isReserveCandidate(c) {
		return false
	}
	r := c.records[0]
	if r.token == 0 {
		r.token = s.tokens.issue()
	}
	s.setReserve(r)
	return true
}

// reservedOutput returns the bytes of output that no commit frees before the search ends.
func (s *Scheduler[R]) reservedOutput() int64 {
	if s.reserve == nil || s.reserve.call == nil {
		return 0
	}
	return s.reserve.call.output
}

func (s *Scheduler[R]) setReserve(r *Record[R]) {
	s.releaseReserve()
	s.reserve, s.reservedAt = r, s.now
}

func (s *Scheduler[R]) releaseReserveIfUnneeded() {
	if s.searched == 0 {
		clear(s.peekTokens)
		s.repeats = repeats[R]{}
	}
	if !s.policy.needsReserve() {
		s.releaseReserve()
	}
}

func (s *Scheduler[R]) releaseReserve() {
	r := s.reserve
	s.reserve = nil
	switch {
	case r == nil:
	case r.state == processed:
		r.call.tag = nil
		s.awaitCommit(r.call, s.now)
	default:
		s.list(r)
	}
}
