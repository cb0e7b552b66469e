package scheduler

import (
	"slices"
	"time"
)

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
	active  time.Duration // the time in which the loop was not paused
	idle    time.Duration // the part of active in which a call could have started
	healthy time.Duration // the part of active in which no outage was possible

	activeAtSuccess time.Duration // of the last call that was no probe

	lastSuccess uint64 // seq at which the latest successful call began
	unexplained uint64 // seq of the last failure since then that may mean an outage; 0 if none
	widespread  bool   // such failures came from more than one search
	resets      int    // how often a record that had succeeded has failed as a probe
	tokens      tokens
}

// history is the evidence about the records of a retry.
type history struct {
	firstFailure, lastFailure uint64 // seqs
	firstAlone                uint64 // seq of the first failure of a single record
	tokensBefore              uint64 // tokens issued before the first failure

	tries     int           // failures alone, since the clock started if it has
	backoff   time.Duration // after the last of them
	failedFor time.Duration // decides when to probe; unlike clock, it includes waits beside a free call

	inherited     time.Duration // of its key's clock
	clockStarted  bool
	clock         time.Duration
	clockWithLine time.Duration // clock, and the waits behind other retries
	line          lineWait      // since the last failure alone

	// The evidence at the last failure alone.
	active, idle, healthy time.Duration
	resets                int
	wasRetriable          bool

	wasPostponed bool // since the last failure alone
}

func (h *history) isAlone() bool { return h.firstAlone != 0 }

// roomWait is how long a call has waited for room for its output, which its record's clock leaves out. Its
// methods take the age of the call.
type roomWait struct {
	total, from time.Duration
	isWaiting   bool
}

func (w *roomWait) begin(age time.Duration) {
	w.end(age)
	w.from, w.isWaiting = age, true
}

func (w *roomWait) end(age time.Duration) {
	if w.isWaiting {
		w.total, w.isWaiting = w.total+age-w.from, false
	}
}

// need is what is missing before a record can be dead-lettered.
type need uint8

const (
	needNothing need = iota
	needTime
	needSuccess // of any other record
	needToken   // the success of a distinct record
)

func (s *Scheduler[R]) advanceClocks(now time.Time) {
	if elapsed := now.Sub(s.now); !s.now.IsZero() && !s.paused && !s.suspended && !s.stalled {
		s.active += elapsed
		if len(s.running) < s.cfg.Concurrency {
			s.idle += elapsed
		}
		if s.unexplained == 0 {
			s.healthy += elapsed
		}
	}
	s.now = now
}

func (e *evidence) noteSuccess(began uint64) {
	e.lastSuccess, e.unexplained, e.widespread = max(e.lastSuccess, began), 0, false
}

func (s *Scheduler[R]) noteFailure(h *history) {
	seq := s.nextSeq()
	if h.firstFailure == 0 {
		h.firstFailure, h.tokensBefore = seq, s.tokens.issued
	}
	if isExplained := h.isAlone() && s.lastSuccess > h.firstAlone; !isExplained {
		s.widespread = s.widespread || s.unexplained != 0 && s.unexplained != h.lastFailure
		s.unexplained = seq
	}
	h.lastFailure = seq
}

// noteFailureAlone updates the clock of a record that has just failed alone in a call of the given duration.
// It reports whether other records succeed.
func (s *Scheduler[R]) noteFailureAlone(h *history, call time.Duration, retriable bool) (isHealthy bool) {
	isOnlyFailure := s.unexplained == h.lastFailure && !s.widespread
	isHealthy = s.lastSuccess > h.firstFailure && (s.unexplained == 0 || isOnlyFailure)
	if !h.isAlone() {
		h.firstAlone = h.lastFailure
	} else if !retriable && !h.wasRetriable {
		s.addTime(h, call, isOnlyFailure)
	}
	if h.resets != s.resets {
		h.clockStarted, h.clock, h.clockWithLine = false, 0, 0
	}
	if isHealthy && !h.clockStarted {
		h.clockStarted, h.tries = true, 0
	}
	h.tries++
	h.wasRetriable, h.wasPostponed, h.line = retriable, false, lineWait{}
	h.active, h.idle, h.healthy, h.resets = s.active, s.idle, s.healthy, s.resets
	return isHealthy
}

// addTime counts the time between a record's last two failures.
func (s *Scheduler[R]) addTime(h *history, call time.Duration, isOnlyFailure bool) {
	elapsed := s.active - h.active
	tried, waited, inLine := min(elapsed, h.backoff+call), s.idle-h.idle, h.line.total
	if h.wasPostponed {
		waited, inLine = 0, 0
	}
	h.failedFor += min(elapsed, max(tried+waited, inLine+call))
	if !h.clockStarted {
		return
	}
	withoutOutage := elapsed
	if !isOnlyFailure {
		withoutOutage = s.healthy - h.healthy
	}
	h.clock += min(tried, withoutOutage)
	h.clockWithLine += min(max(tried, inLine+call), withoutOutage)
}

// weigh returns what is missing before a record that has just failed alone can be dead-lettered. previous is the
// seq of its failure before that.
func (s *Scheduler[R]) weigh(r *Record[R], h *history, previous uint64, isHealthy bool) need {
	_, hasToken := s.tokens.firstAfter(h.tokensBefore)
	hasOwnTime := h.hasFailedFor(s.cfg.RetryFor)
	hasInheritedTime := h.tries >= minInheritedTries && h.hasFailedFor(s.cfg.RetryFor-h.inherited)
	hasRecentSuccess := s.lastSuccess >= previous
	switch {
	case h.wasRetriable || h.failedFor+h.inherited < s.cfg.RetryFor:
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
	case s.cfg.isOrdered() && s.lastSuccess <= h.firstAlone && s.probeBehind(r) != nil:
		// Suppose that a batch fails because of a poison record, which is found and dead-lettered. Then the database
		// goes down, and the batch's next record fails. It has failed before and after a success, but its first
		// failure was not its own. Only a probe shows the outage. Without a record to probe with, the older success
		// has to do, or a poison record at the end of the input would stay there.
		return needSuccess
	}
	return needNothing
}

// hasFailedFor reports whether the record's clock has reached d, with enough failures on the way.
func (h *history) hasFailedFor(d time.Duration) bool {
	return h.tries >= minTries && h.clock >= d || h.tries >= minTriesInLine && h.clockWithLine >= d
}

const (
	// minTries is how often a record must fail once its clock has started, however short RetryFor is.
	minTries          = 2
	minInheritedTries = 4
	// maxDeadKeys limits the keys that a partition remembers.
	maxDeadKeys = 1024
)

// deadKey is when a key's last record was condemned.
type deadKey struct {
	at  time.Time
	seq uint64
}

func (s *Scheduler[R]) inheritedClock(r *Record[R]) time.Duration {
	if len(r.partition.deadKeys) == 0 {
		return 0
	}
	key, hasKey := s.cfg.Key(r.Value)
	switch dead, ok := r.partition.deadKeys[key]; {
	case !hasKey || !ok || s.now.Sub(dead.at) > s.cfg.RetryFor:
		return 0
	case r.seq > dead.seq:
		return s.cfg.RetryFor / 4 * 3
	}
	return s.cfg.RetryFor
}

// noteDeadKey does nothing in a share group, where the clocks of a key's records run side by side.
func (s *Scheduler[R]) noteDeadKey(r *Record[R]) {
	if !s.cfg.isOrdered() {
		return
	}
	p := r.partition
	if p.deadKeys == nil || len(p.deadKeys) == maxDeadKeys {
		p.deadKeys = make(map[uint64]deadKey)
	}
	if key, ok := s.cfg.Key(r.Value); ok {
		p.deadKeys[key] = deadKey{s.now, s.seq}
	}
}

// tokens numbers the successes of distinct records. Each dead letter spends one.
type tokens struct {
	issued uint64
	floor  uint64   // those up to here count as spent
	spent  []uint64 // sorted
}

const maxSpent = 4096

func (t *tokens) issue() uint64 {
	t.issued++
	return t.issued
}

// firstAfter returns the first unspent token after n.
func (t *tokens) firstAfter(n uint64) (token uint64, ok bool) {
	token = max(n, t.floor) + 1
	i, _ := slices.BinarySearch(t.spent, token)
	for ; i < len(t.spent) && t.spent[i] == token; i++ {
		token++
	}
	return token, token <= t.issued
}

func (t *tokens) isSpent(token uint64) bool {
	_, found := slices.BinarySearch(t.spent, token)
	return found || token != 0 && token <= t.floor
}

func (t *tokens) spendAfter(n uint64) {
	token, _ := t.firstAfter(n)
	i, _ := slices.BinarySearch(t.spent, token)
	if t.spent = slices.Insert(t.spent, i, token); len(t.spent) > maxSpent {
		t.floor, t.spent = t.spent[0], t.spent[1:]
	}
}

// renew returns the token of a record that has succeeded again. If it is unspent, it is replaced by
// one that also counts for records that have failed since.
func (t *tokens) renew(token uint64) uint64 {
	if t.revoke(token) != 0 {
		return token
	}
	return t.issue()
}

// revoke withdraws a record's token and returns 0, unless it has justified a dead letter already.
func (t *tokens) revoke(token uint64) uint64 {
	if token == 0 || t.isSpent(token) {
		return token
	}
	t.spendAfter(token - 1)
	return 0
}
