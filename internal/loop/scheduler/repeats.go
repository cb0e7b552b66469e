package scheduler

// repeats is a sink's probe when it has no good record among its [spares], as on a quiet topic. The sink gets the record
// again that it has written last. That record is committed, so a failure of the repeated call costs it nothing.
//
// The success of a repeated call shows that there is no outage. Its failure alone proves nothing, because the table may
// have a primary key. It was an outage only if another repeated call succeeds.
//
// The last resort is a record from beyond the broker's window. The group will still deliver that record, and with a
// primary key it then looks like one more poison record, except to the worker that got [ProbedAhead]. See mayProbeAhead.
type repeats[R comparable] struct {
	record R      // zero if none has succeeded during the search
	token  uint64 // of record

	hasSucceeded  bool // some repeated call has succeeded during the search
	hasLastFailed bool // the last repeated call has failed, perhaps in an outage
	isRecheckDue  bool // see recheckFailedRepeat
}

func (r *repeats[R]) hasRecord() bool { return r.record != *new(R) }

func (s *Scheduler[R]) rememberWritten(record R, token uint64) {
	if s.cfg.CannotUndoCalls && s.searched > 0 {
		s.repeats.record, s.repeats.token = record, token
	}
}

func (s *Scheduler[R]) noteProbedAhead(c *Call[R]) {
	if s.cfg.CannotUndoCalls {
		s.rememberWritten(c.Records[0], s.peekTokens[c.peekedOffset])
		s.emit(ProbedAhead[R]{Behind: c.peekedBehind, Offset: c.peekedOffset})
	}
}

// isRepeatUsedUp reports whether a repeated call has nothing left to show. The sink is known to accept such calls, and the
// next discard needs a record whose success has not justified one yet.
func (s *Scheduler[R]) isRepeatUsedUp() bool {
	return s.probeNeed == needToken && s.tokens.isSpent(s.repeats.token) && s.repeats.hasSucceeded
}

// startRepeat reports whether it has started a call.
func (s *Scheduler[R]) startRepeat() bool {
	if !s.repeats.hasRecord() || s.isRepeatUsedUp() {
		return false
	}
	s.run(&Call[R]{Records: []R{s.repeats.record}, Began: s.now, Probe: true, Repeat: true, seq: s.nextSeq(), repeatsCommitted: true})
	return true
}

// recheckFailedRepeat follows the success of an ordinary call. Suppose that a repeated call has failed in an outage, and
// a new record is the first to succeed. The outage would count against the failing records. Restarting their clocks here
// would never let a quiet sink with a primary key discard a record. So the next call is a repeated one again: its success
// reveals the outage, and its failure means a primary key.
func (s *Scheduler[R]) recheckFailedRepeat() {
	s.repeats.isRecheckDue = s.repeats.hasLastFailed && !s.repeats.hasSucceeded
}

func (s *Scheduler[R]) repeatSucceeded() {
	r := &s.repeats
	if r.hasLastFailed {
		s.resets++ // an outage has begun at some unknown time
	}
	r.token = s.tokens.renew(r.token)
	r.hasSucceeded, r.hasLastFailed, r.isRecheckDue = true, false, false
}

func (s *Scheduler[R]) repeatFailed() {
	isPrimaryKey := s.repeats.isRecheckDue
	s.repeats.hasLastFailed, s.repeats.isRecheckDue = !isPrimaryKey, false
	if isOutage := s.repeats.hasSucceeded; isOutage {
		s.noteFailure(new(history))
		s.resets++
	}
}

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
	isForFurtherToken := s.probeNeed == needToken && s.repeats.hasRecord()
	return len(s.spares.records) == 0 && !isForFurtherToken
}

// dropForbiddenPeek drops a peeked record that the sink must not get, and reports [WindowIsFull] instead. The record shows
// that the partition reaches beyond the window.
func (s *Scheduler[R]) dropForbiddenPeek() {
	var none R
	if !s.cfg.CannotUndoCalls || s.peeked == none || s.mayProbeAhead() {
		return
	}
	s.peeked = none
	s.emit(WindowIsFull{Partition: s.peekedBehindID.partition, Offset: s.peekedBehindID.offset})
}
