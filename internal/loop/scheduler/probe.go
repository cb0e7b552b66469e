package scheduler

import (
	"errors"
	"math"
	"slices"
)

// probes is the last resort for a record that has failed for all of RetryFor while nothing shows
// whether other records succeed: the application is called with another record, and the output is
// dropped.
type probes[R comparable] struct {
	requestedBy *Record[R] // the failing record that needs a probe; nil if none does
	need        need       // what the latest record that requested a probe lacks
	backoff     throttle   // keeps probes apart

	// trials are the calls that wait for a trial commit, which shows whether the broker accepts their output. Each is a
	// probe, or has a candidate for the [reserve].
	trials []*Call[R]
}

// maxProbeDistance is how far behind a failing record a probe may be.
const maxProbeDistance = 1000

func (ps *probes[R]) request(failing *Record[R], n need) {
	ps.requestedBy = failing
	ps.need = n
}

// requestAgain requests another probe with the need of the last one.
func (ps *probes[R]) requestAgain(failing *Record[R]) { ps.requestedBy = failing }

func (ps *probes[R]) cancelRequest() { ps.requestedBy = nil }

func (ps *probes[R]) addTrial(c *Call[R]) { ps.trials = append(ps.trials, c) }

func (ps *probes[R]) removeTrial(c *Call[R]) { ps.trials = without(ps.trials, c) }

// takeTrial removes and returns the oldest of the trials.
func (ps *probes[R]) takeTrial() *Call[R] {
	c := ps.trials[0]
	ps.trials = slices.Delete(ps.trials, 0, 1)
	return c
}

// seekEvidence arranges for what a record that has just failed alone still lacks: it may request a probe or an extra fetch,
// and hold back a reserve.
func (s *Scheduler[R]) seekEvidence(r *Record[R], n need) {
	isSpareDue := s.cfg.CannotUndoCalls && s.evidence.sinceSuccess() >= s.cfg.RetryFor/sparesPerRetryFor
	isProbeDue := s.isQuiet(r) || isSpareDue
	isInBackoff := s.probes.backoff.until.After(s.clock.now)
	if n != needTime && isProbeDue && !isInBackoff {
		s.probes.request(r, n)
	}
	s.fetchIfOutnumbered(r, n)
	if len(s.pending.calls) > 0 && s.reserve.record == nil { // concurrent calls may all have returned before this one
		last := s.pending.calls[len(s.pending.calls)-1]
		isHeldBack := s.takeAsReserve(last)
		if isHeldBack {
			s.pending.remove(last)
		}
	}
}

// isQuiet reports whether nothing has succeeded for so long that a failing record gets a probe.
func (s *Scheduler[R]) isQuiet(failing *Record[R]) bool {
	return s.evidence.sinceSuccess() >= max(s.cfg.RetryFor-failing.retry.history.inherited, s.cfg.MaxBackoff)
}

// startProbe starts a probe or a spare if one is due, and reports whether it has.
func (s *Scheduler[R]) startProbe() bool {
	if s.peek.hasRecord() && !s.shutdown.isActive {
		s.startPeekedProbe()
		return true
	}
	if s.repeats.isRecheckDue && !s.shutdown.isActive {
		return s.startRepeat()
	}
	failing := s.probes.requestedBy
	if failing == nil || !s.stillNeedsProbe(failing) {
		s.probes.cancelRequest()
		return false
	}
	if s.cfg.isOrdered() && s.calls.runsIn(failing.partition) {
		return false // rule 1; the probe follows those calls unless one succeeds
	}
	s.probes.cancelRequest()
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

// stillNeedsProbe reports whether a record that has requested a probe is still waiting for one.
func (s *Scheduler[R]) stillNeedsProbe(r *Record[R]) bool {
	mayBePoison := r.retry != nil && r.retry.isSearched()
	return r.state == queued && mayBePoison && !s.isDraining(r.partition)
}

// mayProbeWith reports whether r can be the record of a probe now.
func (s *Scheduler[R]) mayProbeWith(r *Record[R]) bool {
	isAvailable := r.state == queued || r.state == processed
	hasOwnTxn := r.call != nil && r.call.Alone
	mustWait := r.retry != nil && r.retry.hasRetryAfter(s.clock.now)
	return isAvailable && !hasOwnTxn && !mustWait && !s.lacksToken(r)
}

// lacksToken reports whether the probe needs a distinct record, and r has justified a dead letter already.
func (s *Scheduler[R]) lacksToken(r *Record[R]) bool {
	return s.probes.need == needToken && s.evidence.tokens.isSpent(r.token)
}

// probeBehind chooses a consumer group's probe among the records behind a failing one. It returns nil if none will do.
// Unless mayOvertake is set, it considers only records that wait for no other.
func (s *Scheduler[R]) probeBehind(failing *Record[R], mayOvertake bool) *Record[R] {
	var best *Record[R]
	bestRank := math.MaxInt
	seenKeys := make(map[uint64]bool)
	postponedKeys := s.postponedKeys(failing.partition)
	distance := 0
	for r := failing; r != nil && distance <= maxProbeDistance; r = r.next {
		if s.cfg.isForOther(r.Value) {
			continue
		}
		distance++
		key, hasKey := s.cfg.Key(r.Value)
		rank := probeRank(r, hasKey && seenKeys[key])
		if hasKey {
			seenKeys[key] = true
		}
		isKeyPostponed := hasKey && postponedKeys[key]
		breaksOrder := r.waits && !mayOvertake
		if r == failing || rank >= bestRank || isKeyPostponed || breaksOrder {
			continue
		}
		if !s.hasOwnTurn(r) && s.mayProbeWith(r) {
			best = r
			bestRank = rank
		}
	}
	return best
}

// hasOwnTurn reports whether a record behind a failing one will be dealt with even without a probe.
func (s *Scheduler[R]) hasOwnTurn(r *Record[R]) bool {
	g := r.retry
	switch {
	case g != nil && g.isCondemned():
		return true
	case s.isTooBulky(r):
		return false
	}
	awaitsOwnRetry := g != nil && g.history.hasFailedAlone() && r.state == queued && !r.waits
	return r.isListed() || awaitsOwnRetry
}

// probeRank orders the candidates for a probe; the nearest of the lowest rank is chosen. A record
// that has overtaken the others before does no further harm. One with a new key overtakes no record
// of that key, and is less likely to fail for the same reason.
func probeRank[R comparable](r *Record[R], repeatsKey bool) int {
	rank := 4 * int(r.failedProbes)
	if r.isPostponed() {
		rank += 4 * r.retry.postponement.count
	}
	if r.token == 0 {
		rank += 2
	}
	if repeatsKey {
		rank++
	}
	return rank
}

// probeDone applies the result of a probe. A probe whose output the broker might reject first gets a trial commit.
func (s *Scheduler[R]) probeDone(c *Call[R], res *Result[R]) {
	s.backOff(&s.probes.backoff, searchBackoff, s.clock.seq)
	switch m := res.MarkOf(c.Records[0]); {
	case m.Verdict == Postponed: // it is no evidence either way
		s.fail([]*Call[R]{c}, res)
	case res.Undo && m.Verdict != Retry:
		s.undo(c)
		s.applyMarks(nil, res, c)
	case m.Verdict != Accept:
		// A handler may reject a record without calling the service that is down.
		s.probeFailed(c, m.Err, res)
	case s.needsTrial(c):
		c.Accepted = c.Records
		s.probes.addTrial(c)
	default:
		s.probeSucceeded(c)
	}
}

// needsTrial reports whether only a trial commit can show that a call has succeeded: the call is in the transaction
// already, or its output may be rejected.
func (s *Scheduler[R]) needsTrial(c *Call[R]) bool { return c.written || !s.isSuccessCertain() }

// trialDone applies the result of a trial commit, for a probe or for a candidate for the reserve.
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

// probeSucceeded records the success of a probe as evidence, and drops its output.
func (s *Scheduler[R]) probeSucceeded(c *Call[R]) {
	provesNothing := c.repeatsCommitted && s.spares.areFailing()
	if !provesNothing {
		s.evidence.noteSuccess(c.seq)
	}
	switch {
	case c.repeatsCommitted:
		s.repeats.succeeded(&s.evidence)
	case c.isPeeked():
		s.peek.renewToken(c.peekedOffset, &s.evidence.tokens)
		s.noteProbedAhead(c)
	}
	for _, r := range c.records {
		r.token = s.evidence.tokens.renew(r.token)
		r.failedProbes = 0
		if r.waits {
			r.partition.overtaken = max(r.partition.overtaken, r.seq)
		}
	}
	s.undo(c)
}

// probeFailed records the failure of a probe as evidence, and reports it. It does not count against the probe's record.
func (s *Scheduler[R]) probeFailed(c *Call[R], err error, res *Result[R]) {
	if c.repeatsCommitted {
		s.repeats.failed(&s.evidence, &s.clock)
	} else {
		s.evidence.noteProbeFailure(s.clock.nextSeq())
	}
	for _, r := range c.records {
		hasSucceededUntilNow := r.token != 0 && r.failedProbes == 0
		if hasSucceededUntilNow {
			s.evidence.restartClocks()
		}
		r.noteFailedProbe()
	}
	s.undo(c)
	f := Failure{Op: s.cfg.CallOp, Records: 1, Backoff: s.probes.backoff.until.Sub(s.clock.now), Err: s.cfg.describe(c.Records[0], err)}
	if res.Failure != nil {
		f.Op = res.Failure.Op
	}
	s.report(f)
}

func (r *Record[R]) noteFailedProbe() { r.failedProbes = min(r.failedProbes, math.MaxUint8-1) + 1 }

var errNoComparison = errors.New("no other record has succeeded, so this may be an outage: " +
	"if the record is bad, call Tx.Reject for it, or set ProbeAhead")

// lacksComparison reports whether a failing record waits for a success that a probe out of order could provide.
func (s *Scheduler[R]) lacksComparison(failing *Record[R]) bool {
	return s.cfg.isOrdered() && s.cfg.KeepsOrder && failing.retry.history.lacksSuccess
}

var errOvertaken = errors.New("the record has succeeded after a probe of a later one: " +
	"a handler that skips records up to the highest offset it has stored must check Tx.IsProbe or return Retriable errors")

// reportOvertaken warns that r has succeeded after a probe of a later record.
func (s *Scheduler[R]) reportOvertaken(r *Record[R]) {
	r.partition.overtaken = 0
	s.report(Failure{Op: "overtaken", Records: 1, Err: s.cfg.describe(r.Value, errOvertaken)})
}

// forgetFinishedSearch drops what the probes have learned, once no record may be a poison record.
func (s *Scheduler[R]) forgetFinishedSearch() {
	if s.retries.searched == 0 {
		s.peek.forgetTokens()
		s.repeats.reset()
	}
}
