package scheduler

import "time"

// evidence tells a poison record from an outage. While the application's database is down, nearly every
// record fails, so a fixed number of attempts would dead-letter the whole input. A record that fails
// alone, in a call without other records, is therefore dead-lettered only under three conditions.
//
// First, the record's clock has reached RetryFor. Suppose that the database returns after an hour,
// another record succeeds, and this one fails once more by chance. It has then failed for an hour, but
// has had only one real attempt. So the clock starts only when another record succeeds. It counts the
// record's calls and its own backoffs, except while the loop is paused or an outage is possible. Its wait
// behind other retries counts once it has failed a few times: see [lineWait].
//
// Second, no outage is possible now. Suppose that the clock has nearly run out when the database goes
// down. The record's next failure then says nothing about the record. An outage counts as possible from
// the first failure of other records until the next success. The exception is a record that has failed
// alone both before and after a success: its failures suggest no outage, or two poison records would
// keep stopping each other's clocks.
//
// Third, a distinct record has succeeded since the record first failed, and that success has not
// justified another dead letter. Suppose that a hundred records fail during an outage, a tombstone
// succeeds because it needs no database, and the hundred fail again. Each has now failed both before
// and after a success, as a poison record does. So each success issues one token, and each dead letter
// spends one: the tombstone causes at most one dead letter.
//
// The next record with the key of a dead letter inherits its clock, until that key succeeds. Otherwise
// ten records for a customer's dead endpoint would hold up their partition for ten times RetryFor. The
// second and third conditions still apply. Without the clock, an outage that has just begun would not
// show, so another record must also succeed between its last two failures. The dead letter says little
// about records that arrive after it: it may just have been malformed, and a partial outage of a second
// would then dead-letter them all. They inherit three quarters of the clock, and nothing once the dead
// letter is older than RetryFor.
//
// If no other record runs that could succeed, probe.go tries one, or spares.go for a sink. The limits that remain are in
// docs/reference/txnloop-failures.md.
type evidence struct {
	active  time.Duration // the time in which the loop was not paused, suspended or stalled
	idle    time.Duration // the part of active in which a call could have started
	healthy time.Duration // the part of active in which no outage was possible

	activeAtSuccess time.Duration // what active was when a call that was no probe last succeeded

	lastSuccess uint64 // the seq at which the latest successful call began
	unexplained uint64 // the seq of the last failure since that success that may mean an outage; 0 if there is none
	widespread  bool   // such failures came from more than one search
	restarts    int    // how often restartClocks was called
	tokens      tokens
}

// history is the [evidence] about the records of a retry.
type history struct {
	firstFailure uint64 // the seq of their first failure
	lastFailure  uint64 // the seq of their last failure
	firstAlone   uint64 // the seq of the first failure of a single record; 0 if there was none
	tokensBefore uint64 // how many tokens were issued before the first failure

	tries     int           // how often the record has failed alone; the count begins again when its clock starts
	backoff   time.Duration // its own backoff after the last of those failures
	failedFor time.Duration // decides when to probe; unlike clock, it includes waits beside a free call

	inherited     time.Duration // how much of its key's clock the record inherits: see [deadKeys]
	clockStarted  bool          // it has failed after another's success, with no outage possible; a restart clears this
	clock         time.Duration // the time of its calls and own backoffs since then, while no outage was possible
	clockWithLine time.Duration // clock, plus its waits behind other retries
	line          lineWait      // its wait since the last failure alone

	// These are the evidence's fields of the same names, as of the last failure alone.
	active, idle, healthy time.Duration
	restarts              int

	wasRetriable bool // the last failure alone had [Result.Retriable]
	wasPostponed bool // the record has been postponed since that failure
	lacksSuccess bool // at that failure, the record had failed for long enough, but no other had succeeded
}

// hasFailedAlone reports whether the retry is that of one record, which has failed without others or as the culprit.
func (h *history) hasFailedAlone() bool { return h.firstAlone != 0 }

// hasFailedFor reports whether the clock in a record's history has reached d, with enough failures on the way.
func (s *Scheduler[R]) hasFailedFor(h *history, d time.Duration) bool {
	byOwnTime := h.tries >= minTries && h.clock >= d
	byTimeInLine := h.tries >= minTriesInLine && h.clockWithLine >= s.cfg.timeInLine(d)
	return byOwnTime || byTimeInLine
}

// isClockRunning reports whether the started clock of a retry's record is counting, and has not reached RetryFor yet.
func (s *Scheduler[R]) isClockRunning(g *retry[R]) bool {
	isCounting := !g.retriable && !s.evidence.isOutagePossible()
	return isCounting && !s.hasFailedFor(&g.history, s.cfg.RetryFor)
}

func (h *history) inherit(clock time.Duration) { h.inherited = clock }

func (h *history) noteBackoff(backoff time.Duration) { h.backoff = backoff }

func (h *history) noteNeed(n need) { h.lacksSuccess = n == needSuccess || n == needToken }

func (h *history) notePostponed() { h.wasPostponed = true }

const (
	// minTries is how often a record must fail once its clock has started, however short RetryFor is.
	minTries = 2
	// minInheritedTries replaces minTries for a record that relies on an inherited clock.
	minInheritedTries = 4
)

// advance counts time in which the loop was active.
func (e *evidence) advance(elapsed time.Duration, couldStartCall bool) {
	e.active += elapsed
	if couldStartCall {
		e.idle += elapsed
	}
	if !e.isOutagePossible() {
		e.healthy += elapsed
	}
}

func (e *evidence) isOutagePossible() bool { return e.unexplained != 0 }

// sinceSuccess returns the active time since a call that was no probe last succeeded.
func (e *evidence) sinceSuccess() time.Duration { return e.active - e.activeAtSuccess }

// noteSuccess records the success of a call that began at a seq. It rules out an outage until the next failure.
func (e *evidence) noteSuccess(began uint64) {
	e.lastSuccess = max(e.lastSuccess, began)
	e.unexplained = 0
	e.widespread = false
}

// noteOrdinarySuccess is noteSuccess for a call that was no probe.
func (e *evidence) noteOrdinarySuccess(began uint64) {
	e.noteSuccess(began)
	e.activeAtSuccess = e.active
}

// restartClocks sets each record's clock back to zero at its next failure. It is for an outage that began at some unknown
// time, and so may have been counted against the records.
func (e *evidence) restartClocks() { e.restarts++ }

// noteFailure records a failure of h's records at a seq. It makes an outage possible, unless the record has failed alone
// before the last success too.
func (e *evidence) noteFailure(h *history, seq uint64) {
	if h.firstFailure == 0 {
		h.firstFailure = seq
		h.tokensBefore = e.tokens.issued
	}
	isExplained := h.hasFailedAlone() && e.lastSuccess > h.firstAlone
	if !isExplained {
		haveOthersFailed := e.isOutagePossible() && e.unexplained != h.lastFailure
		if haveOthersFailed {
			e.widespread = true
		}
		e.unexplained = seq
	}
	h.lastFailure = seq
}

// noteProbeFailure records the failure of a probe or a spare, which always makes an outage possible.
func (e *evidence) noteProbeFailure(seq uint64) { e.noteFailure(new(history), seq) }

// noteFailureAlone updates the clock of a record that has just failed alone in a call of the given duration.
// It reports whether other records succeed.
func (e *evidence) noteFailureAlone(h *history, call time.Duration, retriable bool) (isHealthy bool) {
	isOnlyFailure := e.unexplained == h.lastFailure && !e.widespread
	hasOtherSucceeded := e.lastSuccess > h.firstFailure
	isHealthy = hasOtherSucceeded && (!e.isOutagePossible() || isOnlyFailure)
	if !h.hasFailedAlone() {
		h.firstAlone = h.lastFailure
	} else if !retriable && !h.wasRetriable {
		e.addTime(h, call, isOnlyFailure)
	}
	if h.restarts != e.restarts {
		h.clockStarted = false
		h.clock = 0
		h.clockWithLine = 0
	}
	if isHealthy && !h.clockStarted {
		h.clockStarted = true
		h.tries = 0
	}
	h.tries++
	h.wasRetriable = retriable
	h.wasPostponed = false
	h.line = lineWait{}
	h.active = e.active
	h.idle = e.idle
	h.healthy = e.healthy
	h.restarts = e.restarts
	return isHealthy
}

// addTime adds the time between a record's last two failures to its clocks. isOnlyFailure means that nothing but the
// record's own failures suggests an outage.
func (e *evidence) addTime(h *history, call time.Duration, isOnlyFailure bool) {
	elapsed := e.active - h.active
	tried := min(elapsed, h.backoff+call)
	besideFreeCall := e.idle - h.idle
	inLine := h.line.total
	if h.wasPostponed {
		besideFreeCall = 0
		inLine = 0
	}
	h.failedFor += min(elapsed, max(tried+besideFreeCall, inLine+call))
	if !h.clockStarted {
		return
	}
	withoutOutage := elapsed
	if !isOnlyFailure {
		withoutOutage = e.healthy - h.healthy
	}
	h.clock += min(tried, withoutOutage)
	h.clockWithLine += min(max(tried, inLine+call), withoutOutage)
}

// need is what is missing before a record can be dead-lettered.
type need uint8

const (
	needNothing need = iota
	needTime         // the record must fail for longer
	needSuccess      // any other record must succeed
	needToken        // a record must succeed whose success has justified no dead letter yet
)

// missingEvidence returns what is missing before a record that has just failed alone can be dead-lettered. previousFailure
// is the seq of its failure before that.
func (s *Scheduler[R]) missingEvidence(r *Record[R], h *history, previousFailure uint64, isHealthy bool) need {
	isTooEarly := h.failedFor+h.inherited < s.cfg.RetryFor
	_, hasToken := s.evidence.tokens.firstAfter(h.tokensBefore)
	hasOwnTime := s.hasFailedFor(h, s.cfg.RetryFor)
	hasInheritedTime := h.tries >= minInheritedTries && s.hasFailedFor(h, s.cfg.RetryFor-h.inherited)
	hasRecentSuccess := s.evidence.lastSuccess >= previousFailure
	hasSuccessSinceAlone := s.evidence.lastSuccess > h.firstAlone
	switch {
	case h.wasRetriable || isTooEarly:
		return needTime
	case !hasToken:
		return needToken
	case !isHealthy:
		return needSuccess
	case !hasOwnTime && !hasInheritedTime:
		return needTime
	case !hasOwnTime && !hasRecentSuccess:
		return needSuccess
	case !s.cfg.isOrdered() && !hasRecentSuccess:
		// A share group has finished its other records, so an outage since then would not show.
		return needSuccess
	case s.cfg.isOrdered() && !hasSuccessSinceAlone && s.probeBehind(r, true) != nil:
		// Suppose that a batch fails because of a poison record, which is found and dead-lettered. Then the database
		// goes down, and the batch's next record fails. It has failed before and after a success, but its first
		// failure was not its own. Only another call shows the outage. Without a record behind it, the older success
		// has to do, or a poison record at the end of the input would stay there.
		return needSuccess
	}
	return needNothing
}
