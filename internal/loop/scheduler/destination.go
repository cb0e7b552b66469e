package scheduler

import (
	"fmt"
	"time"
)

// operation is what the destination is doing. It does one thing at a time (rule 4).
type operation uint8

const (
	opNone operation = iota
	opWrite
	opCommit
	opAbort
	opRelease
)

// destination is what the scheduler knows about the adapter that runs its transactions.
type destination[R comparable] struct {
	operation    operation // the operation in progress
	startedAt    time.Time // when that operation began
	commit       Commit[R] // with opCommit, the commit in progress
	endBeganAt   time.Time // since when only EndTxn is left of that commit, or zero: see [OffsetsAdded]
	isStalled    bool      // the operation has outlasted StallAfter
	stallReports int       // how often that has been reported

	// hasOpenTxn means that a [Write] has begun a transaction, which has not ended yet.
	hasOpenTxn bool
	mustAbort  bool // that transaction has output of a call that was undone

	backoff    throttle  // delays calls and commits after a failure for which no record is at fault
	err        error     // the last such failure; nil once a commit has succeeded
	lastCommit time.Time // when the last commit succeeded that was not just a refresh
}

func (d *destination[R]) begin(op operation, now time.Time) {
	d.operation = op
	d.startedAt = now
	d.endBeganAt = time.Time{}
}

func (d *destination[R]) setCommit(c Commit[R]) { d.commit = c }

func (d *destination[R]) noteOffsetsAdded(now time.Time) {
	if d.operation == opCommit {
		d.endBeganAt = now
	}
}

// endTook returns how long the EndTxn of the last commit has taken until now, or 0 if that is unknown.
func (d *destination[R]) endTook(now time.Time) time.Duration {
	if d.endBeganAt.IsZero() {
		return 0
	}
	return now.Sub(d.endBeganAt)
}

// end forgets the operation in progress, and returns it.
func (d *destination[R]) end() (operation, Commit[R]) {
	op, commit := d.operation, d.commit
	d.operation = opNone
	d.commit = Commit[R]{}
	d.isStalled = false
	d.stallReports = 0
	return op, commit
}

func (d *destination[R]) openTxn() { d.hasOpenTxn = true }

func (d *destination[R]) requireAbort() { d.mustAbort = true }

func (d *destination[R]) endTxn() {
	d.hasOpenTxn = false
	d.mustAbort = false
}

func (d *destination[R]) noteCommitted(c Commit[R], now time.Time) {
	d.backoff.reset()
	d.err = nil
	if !c.Refresh {
		d.lastCommit = now
	}
}

func (d *destination[R]) noteError(err error) { d.err = err }

// nextStallAt returns when the operation in progress is next reported as stalled.
func (d *destination[R]) nextStallAt(stallAfter time.Duration) time.Time {
	return d.startedAt.Add(time.Duration(d.stallReports+1) * stallAfter)
}

func (d *destination[R]) noteStall() {
	d.isStalled = true
	d.stallReports++
}

// begin starts an operation with its action.
func (s *Scheduler[R]) begin(op operation, a Action) {
	s.destination.begin(op, s.clock.now)
	s.emit(a)
	s.watchOperation()
}

// watchOperation reports a commit that takes too long, and stops the calls that would pile up
// behind it.
func (s *Scheduler[R]) watchOperation() {
	if s.destination.operation == opNone || s.cfg.StallAfter == 0 {
		return
	}
	for s.clock.dueOrWake(s.destination.nextStallAt(s.cfg.StallAfter)) {
		s.destination.noteStall()
		s.report(Failure{Op: "commit", Records: s.destination.commit.records(), Err: s.stallErr(s.clock.now)})
	}
}

func (s *Scheduler[R]) stallErr(now time.Time) error {
	err := fmt.Errorf("the transaction has not finished after %v: check that its coordinator and the leaders of its output partitions are reachable",
		now.Sub(s.destination.startedAt).Round(time.Second))
	if calls := s.destination.commit.Calls; len(calls) > 0 && len(calls[0].Records) > 0 {
		return s.cfg.describe(calls[0].Records[0], err)
	}
	return err
}
