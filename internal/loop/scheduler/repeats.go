package scheduler

// repeats is a sink's probe when it has no good record among its [spares], as on a quiet topic. The sink gets the record
// again that it has written last. That record is committed, so a failure of the repeated call costs it nothing.
//
// The success of a repeated call shows that there is no outage. Its failure alone proves nothing, because the table may
// have a primary key. It was an outage only if another repeated call succeeds.
//
// While spares fail, the success only shows that the sink accepts repeated records. Suppose that the database's disk is
// full. Every new record fails, but the upsert of a stored one needs no space.
//
// The last resort is a record from beyond the broker's window. The group will still deliver that record, and with a
// primary key it then looks like one more poison record, except to the worker that got [ProbedAhead]. See mayProbeAhead.
type repeats[R comparable] struct {
	record R      // the record that the sink has written last; the zero value if none has succeeded during the search
	token  uint64 // the token of that record

	hasSucceeded  bool // some repeated call has succeeded during the search, so the sink accepts repeated records
	hasLastFailed bool // the last repeated call has failed, perhaps in an outage
	isRecheckDue  bool // the next call is a repeated one, to learn why the last one failed: see recheckIfFailed
}

func (r *repeats[R]) hasRecord() bool {
	var none R
	return r.record != none
}

func (r *repeats[R]) setRecord(record R, token uint64) {
	r.record = record
	r.token = token
}

func (r *repeats[R]) forgetFailure() { r.hasLastFailed = false }

func (r *repeats[R]) reset() { *r = repeats[R]{} }

// recheckIfFailed makes a recheck due if the last repeated call has failed, and none has succeeded during the search. Call it
// when an ordinary call has succeeded.
//
// Suppose that a repeated call has failed in an outage, and a new record is the first to succeed. The outage would count
// against the failing records. Restarting their clocks here would never let a quiet sink with a primary key discard a
// record. So the next call is a repeated one again: its success reveals the outage, and its failure means a primary key.
func (r *repeats[R]) recheckIfFailed() { r.isRecheckDue = r.hasLastFailed && !r.hasSucceeded }

// succeeded records the success of a repeated call. If the one before it has failed, that was an outage.
func (r *repeats[R]) succeeded(e *evidence) {
	if r.hasLastFailed {
		e.restartClocks()
	}
	r.token = e.tokens.renew(r.token)
	r.hasSucceeded = true
	r.hasLastFailed = false
	r.isRecheckDue = false
}

// failed records the failure of a repeated call. That is an outage only if the sink is known to accept repeated records.
func (r *repeats[R]) failed(e *evidence, clock *clock) {
	isPrimaryKey := r.isRecheckDue
	r.hasLastFailed = !isPrimaryKey
	r.isRecheckDue = false
	isOutage := r.hasSucceeded
	if isOutage {
		e.noteProbeFailure(clock.nextSeq())
		e.restartClocks()
	}
}

// rememberWritten keeps a record that a sink has written during a search, for a repeated call.
func (s *Scheduler[R]) rememberWritten(record R, token uint64) {
	if s.cfg.CannotUndoCalls && s.retries.searched > 0 {
		s.repeats.setRecord(record, token)
	}
}

// noteProbedAhead tells a sink that it has written a peeked record, and keeps that record for a repeated call.
func (s *Scheduler[R]) noteProbedAhead(c *Call[R]) {
	if s.cfg.CannotUndoCalls {
		s.rememberWritten(c.Records[0], s.peek.tokens[c.peekedOffset])
		s.emit(ProbedAhead[R]{Behind: c.peekedBehind, Offset: c.peekedOffset})
	}
}

// isRepeatUsedUp reports whether a repeated call has nothing left to show. The sink is known to accept such calls, and the
// next discard needs a record whose success has not justified one yet, or a new one because spares fail.
func (s *Scheduler[R]) isRepeatUsedUp() bool {
	needsOtherRecord := s.probes.need == needToken && s.evidence.tokens.isSpent(s.repeats.token)
	return s.repeats.hasSucceeded && (needsOtherRecord || s.spares.areFailing())
}

// startRepeat starts a repeated call if that can show anything, and reports whether it has.
func (s *Scheduler[R]) startRepeat() bool {
	if !s.repeats.hasRecord() || s.isRepeatUsedUp() {
		return false
	}
	s.run(&Call[R]{Records: []R{s.repeats.record}, Began: s.clock.now, Probe: true, Repeat: true, seq: s.clock.nextSeq(), repeatsCommitted: true})
	return true
}

// peekIfRepeatIsNoHelp looks for a record beyond the window, unless a repeated call may give a failing record what it needs.
func (s *Scheduler[R]) peekIfRepeatIsNoHelp(failing *Record[R]) {
	if !s.repeats.hasRecord() || s.repeats.hasLastFailed || s.isRepeatUsedUp() {
		s.peekBehind(failing.partition.head)
	}
}

// mayProbeAhead reports whether the sink gets a record from beyond the window.
//
// Such a record is written twice, which is harmless only if the sink accepts repeated records. Any other sink gets it only
// if it has no spare, as when other members have taken the rest of the window. It does not get it just to justify one more
// discard: the record later fails on its primary key, and may then need a discard of its own.
func (s *Scheduler[R]) mayProbeAhead() bool {
	if s.repeats.hasSucceeded {
		return true
	}
	isForFurtherToken := s.probes.need == needToken && s.repeats.hasRecord()
	return len(s.spares.records) == 0 && !isForFurtherToken
}

// dropForbiddenPeek drops a peeked record that the sink must not get, and reports [WindowIsFull] instead. The record shows
// that the partition reaches beyond the window.
func (s *Scheduler[R]) dropForbiddenPeek() {
	hasSinkPeeked := s.cfg.CannotUndoCalls && s.peek.hasRecord()
	if !hasSinkPeeked || s.mayProbeAhead() {
		return
	}
	s.peek.dropRecord()
	s.emit(WindowIsFull{Partition: s.peek.behindID.partition, Offset: s.peek.behindID.offset})
}
