package scheduler_test

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// destination models the transactions.
type destination struct {
	busy, open        bool
	transactions      int           // the number of the last one
	written           []*invocation // to the open one
	committing        []*call
	isFlushed         bool    // the commit in progress has written its output
	ahead             []*call // in the next transaction
	lastFailed        bool    // the last operation
	hasPendingOffsets bool
	hasJoined         bool
	failedAlone       bool // the broker has rejected a dead letter that was alone in its transaction
	endedByLetter     bool
	afterWrite        time.Duration // how long the joining call continues
}

// operate calls finish when the operation has taken its time, and posts the result.
func (w *world) operate(finish func() done) {
	check(!w.busy, "rule 4: two operations are in progress")
	w.busy = true
	latency := w.upTo(10 * time.Millisecond)
	if w.inject(stalls, 6) {
		latency = pick(w, time.Second, 12*time.Second)
	}
	w.after(latency, func() {
		e := finish()
		w.busy, w.committing, w.hasPendingOffsets = false, nil, false
		w.isFlushed, w.lastFailed = false, e.Outcome != scheduler.Succeeded
		w.post(e)
		check(!w.mustLeave || w.stopping, "rule 6: the member continues after an unknown outcome")
		if w.assignWaits {
			w.after(0, w.assign)
		}
	})
}

func (w *world) writeOutput(inv *invocation) {
	if !w.open {
		w.open = true
		w.transactions++
	}
	inv.holdsOutput = false
	if inv.writtenTo == 0 {
		inv.writtenTo, w.written = w.transactions, append(w.written, inv)
	}
	check(inv.writtenTo == w.transactions || w.cfg.AtLeastOnce, "a call continues although its output was aborted")
}

func (w *world) endTransaction() { w.open, w.written = false, nil }

func (inv *invocation) isUndone() bool { return inv.canceled || inv.state == discarded }

func (w *world) mayCommitOpenTransaction() bool {
	return w.open && !slices.ContainsFunc(w.written, (*invocation).isUndone)
}

func (w *world) checkNoJoinedCall() {
	for _, inv := range w.running {
		check(inv.writtenTo == 0 || inv.writtenTo != w.transactions || !w.open, "rule 7: a transaction ends while a call uses it")
	}
}

// flushSoon reports the output of the commit in progress as written, and later its offsets, unless that ends first.
func (w *world) flushSoon() {
	number := w.transactions
	isCommitting := func() bool { return w.busy && w.open && w.committing != nil && w.transactions == number }
	flushTakes := w.upTo(3 * time.Millisecond)
	w.after(flushTakes, func() {
		if isCommitting() {
			w.isFlushed = true
			w.post(scheduler.Flushed{})
		}
	})
	w.after(4*flushTakes, func() {
		if isCommitting() {
			w.post(scheduler.OffsetsAdded{})
		}
	})
}

func (w *world) writeAhead(calls []*call) {
	check(w.isFlushed && w.ahead == nil && w.isOrdered(), "rule 9: output is written ahead of its turn")
	check(!w.hasJoined && !w.revoking && !w.stopping, "a transaction is opened that delays a participant or a drain")
	for _, c := range calls {
		inv := w.calls[c]
		check(c.DeadLetterOnly || inv.state == returned && !inv.canceled && inv.writtenTo == 0, "WriteAhead for a call without pending output")
	}
	w.checkOrder(slices.Concat(w.committing, calls))
	w.ahead = calls
	w.injected[writesAhead]++
}

func (w *world) write(a scheduler.Write[*record]) {
	check(w.ahead == nil, "a call joins a transaction that was written ahead")
	inv := w.calls[a.Call]
	check(inv.waitsForWrite && !inv.canceled, "Write for a call that does not wait for it")
	check(!w.open || w.mayCommitOpenTransaction(), "a call joins a transaction that has output of an undone call")
	for _, c := range a.Earlier {
		if !c.DeadLetterOnly {
			check(w.calls[c].state == returned, "Write for the output of a call that has not returned")
			w.writeOutput(w.calls[c])
		}
	}
	w.writeOutput(inv)
	for _, r := range inv.Records {
		if p := r.previous; p != nil && !p.finished && !inv.Probe && p.isProcessed() && (p.lastCall.writtenTo == 0 || p.lastCall.holdsOutput) {
			failf("the output of %v is written before that of %v", r, p)
		}
	}
	w.hasJoined = w.isSerial()
	latency := w.afterWrite
	w.operate(func() done {
		if w.inject(aborts, 8) {
			w.endTransaction()
			return done{Outcome: scheduler.Aborted, Result: w.brokerFailure()}
		}
		inv.waitsForWrite = false
		w.returnAfter(latency, inv)
		return done{}
	})
}

func (w *world) abort() {
	for _, c := range w.ahead {
		check(w.calls[c].state == discarded, "a call is kept although its output is aborted")
	}
	w.ahead, w.txnAhead = nil, nil
	w.checkNoJoinedCall()
	w.operate(func() done {
		w.endTransaction()
		return done{}
	})
}

func (w *world) commit(c commit) {
	check(!w.frozen, "rule 8: a commit starts while suspended")
	w.checkNoJoinedCall()
	if w.ahead != nil {
		check(!w.lastFailed, "rule 9: a transaction is committed after the failure of the one before it")
		check(slices.Equal(w.ahead, c.Calls), "rule 9: a commit has other calls than were written ahead")
		w.ahead = nil
	}
	for _, inv := range w.written {
		if !slices.Contains(c.Calls, inv.call) && !(w.cfg.AtLeastOnce && !inv.isUndone()) {
			failf("the transaction has output of %v, which is not committed", inv.Records)
		}
	}
	var recs []*record
	for _, sc := range c.Calls {
		recs = append(recs, w.checkProcessed(sc, c.Trial)...)
	}
	if !c.Trial {
		w.checkOrder(c.Calls)
		check(w.cfg.MaxPending == 0 || len(recs) <= w.cfg.MaxPending || slices.ContainsFunc(c.Calls, isDeadLetterOnly), "a transaction exceeds MaxPending")
	}
	if w.isOrdered() && !c.Trial {
		w.checkOffsets(c, recs)
	}
	w.committing, w.hasPendingOffsets = c.Calls, len(c.Offsets) > 0
	w.prepareCommit(c)
	w.operate(func() done {
		defer w.endTransaction()
		e := w.outcomeOf(c, recs)
		w.endCommit(e.Outcome == scheduler.Succeeded && !c.Trial)
		return e
	})
	if w.faults[writesAhead] && !c.Trial && !w.oneIn(4) {
		w.flushSoon()
	}
}

func isDeadLetterOnly(c *call) bool { return c.DeadLetterOnly }

// checkProcessed checks that a call is committed as it has returned, and returns its records.
func (w *world) checkProcessed(c *call, trial bool) []*record {
	recs := slices.Clone(c.Accepted)
	for _, r := range c.Rejected {
		check(r.Err != nil, "a dead letter has no cause")
		recs = append(recs, r.Record)
	}
	if c.DeadLetterOnly {
		check(len(c.Accepted) == 0 && c.Notice != nil, "a record is accepted without a call")
		return recs
	}
	inv := w.calls[c]
	check(inv.state == returned && !inv.canceled && !inv.result.Undo, "rule 5: an undone call is committed")
	check(!c.Probe || trial, "a probe is committed")
	check(len(recs) == len(inv.processed), "rule 2: a part of a call is committed")
	for i, r := range recs {
		check(slices.Contains(inv.processed, r), "a record is committed that was not processed")
		check(i < len(c.Accepted) == (verdictOf(inv.result, r) == scheduler.Accept), "a record is committed with the wrong verdict")
	}
	w.writeOutput(inv)
	return recs
}

// checkOrder checks that each record's output follows that of its predecessor, and comes from a call
// that did too.
func (w *world) checkOrder(calls []*call) {
	for i, c := range calls {
		for _, r := range c.Accepted {
			p := r.previous
			if p == nil {
				continue
			}
			before := p.committedBy
			if !p.finished {
				j := slices.IndexFunc(calls[:i+1], func(c *call) bool { return w.commits(c, p) })
				if j < 0 {
					failf("rule 2: %v is committed before %v", r, p)
				}
				before = w.calls[calls[j]]
			}
			if before != nil && before.number > w.calls[c].number {
				failf("rule 5: the result of %v is older than that of %v", r, p)
			}
		}
	}
}

func (w *world) commits(c *call, e *entry) bool {
	if c.DeadLetterOnly {
		return containsEntry(c.Records, e)
	}
	return containsEntry(w.calls[c].processed, e)
}

func (w *world) brokerFailure() result {
	res := failed("commit", scheduler.Requeue, errBroker)
	if w.inject(brokenCommitter, 2) {
		res.Failure = scheduler.Ending("commit", 0, errBroker)
	}
	return res
}

func (w *world) outcomeOf(c commit, recs []*record) done {
	if w.isOutputRejected(c, recs) {
		res := outputRejected()
		w.noteFailures(recs, res)
		return done{Outcome: scheduler.Aborted, Result: res}
	}
	if w.isLetterRejected(c) {
		return done{Outcome: scheduler.Aborted, Result: letterRejected()}
	}
	outcome, applies := scheduler.Succeeded, !c.Trial
	switch {
	case w.inject(aborts, 4) || !c.Trial && w.isFenced(c, recs):
		outcome, applies = scheduler.Aborted, false
	case !c.Trial && w.inject(unknownOutcomes, 4):
		outcome, applies = scheduler.Unknown, w.oneIn(2)
		w.mustLeave = w.isOrdered() && !w.hasLeft
	}
	if applies {
		w.apply(c, recs)
	}
	// Once acknowledgements are staged, a failure returns their records to the consumer.
	mayStage := !w.commitNeedsLock || !slices.ContainsFunc(recs, w.lacksLock)
	if !w.isOrdered() && mayStage && (applies || outcome == scheduler.Unknown || outcome == scheduler.Aborted && w.oneIn(2)) {
		for _, r := range recs {
			w.unlock(r.delivery)
		}
	}
	if outcome != scheduler.Succeeded {
		w.allowRelease(recs)
		return done{Outcome: outcome, Result: w.brokerFailure()}
	}
	for _, sc := range c.Calls {
		if inv := w.calls[sc]; inv != nil && !c.Trial {
			inv.state = committed
		}
	}
	return done{}
}

func (w *world) isOutputRejected(c commit, recs []*record) bool {
	for _, sc := range c.Calls {
		for _, r := range sc.Accepted {
			if r.kind == badOutputEntry && w.isPoison(r.entry) {
				noteFault(recs, true)
				return true
			}
			if w.outageKind == outputOutage && w.isOutage() {
				return true
			}
		}
	}
	return false
}

// isLetterRejected reports whether a commit has a dead letter that the broker never accepts.
func (w *world) isLetterRejected(c commit) bool {
	records := 0 // a call has none if a sink has acknowledged them all
	for _, sc := range c.Calls {
		records += len(sc.Accepted) + len(sc.Rejected)
	}
	for _, sc := range c.Calls {
		for _, r := range sc.Rejected {
			if w.faults[badLetters] && !c.Trial && r.Record.offset%3 == 0 {
				w.injected[badLetters]++
				w.failedAlone = w.failedAlone || records == 1
				return true
			}
		}
	}
	return false
}

// isFenced reports whether the member has lost some of the input. Offsets may have been sent in time.
func (w *world) isFenced(c commit, recs []*record) bool {
	return slices.ContainsFunc(recs, w.lacksLock) ||
		slices.ContainsFunc(c.Offsets, func(o scheduler.Offset) bool { return !w.owns(o.Partition) }) && w.oneIn(2)
}

func (w *world) apply(c commit, recs []*record) {
	w.writeChangelogs(c)
	for _, r := range recs {
		w.finishEntry(r.entry)
	}
	for _, o := range c.Offsets {
		l := w.logOf(o.Partition)
		l.committed, l.stored = o.Position.Offset, o.Finished
	}
	for _, sc := range c.Calls {
		for _, r := range sc.Accepted {
			r.committedBy = w.calls[sc]
		}
		if sc.DeadLetterOnly && sc.Notice.Op == scheduler.OpDeadLettered {
			w.checkPoisonLetter(sc)
		}
	}
}

func (w *world) checkPoisonLetter(c *call) {
	r := c.Records[0]
	w.poisonLetters++
	check(len(c.Records) == 1 && w.cfg.DeadLetters, "a dead letter is not allowed")
	check(w.poisonLetters <= w.distinctSuccesses, "dead letters outnumber distinct successes")
	if !w.hasFailedForLong(r.entry) {
		failf("%v is dead-lettered before RetryFor", r)
	}
	if !r.failedOutside && !(w.faults[outage] && w.outageKind == partialOutage) {
		failf("%v is dead-lettered although it has failed only in an outage", r)
	}
}
