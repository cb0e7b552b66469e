package scheduler

import (
	"cmp"
	"time"
)

// chain is shared by the buffered records of one key, if there are several. It limits how far other
// keys run ahead (rule 11).
//
// Suppose that every tenth record has the same key, and 64 calls run. That key gets one call at a time,
// so after half a minute the others are 15,000 records ahead of it. A drain has only seconds to close
// the gaps, and the partition's next owner would repeat all the rest. So a record starts only if each
// key could finish its earlier records in half of drainTime, at the speed of its latest calls.
//
// A bulk import may have a hundred records of one key, then a hundred of the next, and so on. That rule
// would run one key at a time. So others may pass such a streak, by as many records as all calls get
// through in drainTime.
//
// A failing key holds up no other. No drain could close its gap, and the successes of others are the
// evidence against it.
type chain struct {
	next         uint32 // the place of its first record that is not processed
	failing      int
	callTime     time.Duration // 0 if unknown
	hopefulTime  time.Duration // like callTime, but one slow call does not raise it
	runningSince time.Time     // zero unless it has a running call
}

// runAhead is how far a partition's calls may go.
type runAhead[R comparable] struct {
	admitted     *Record[R] // the last that may start; nil if that has been removed
	admittedSeq  uint64
	passedStreak bool
}

// minChain records of a key never hold up others. Otherwise calls that take seconds would stop at the
// first key that occurs twice, and leave most of Concurrency unused.
const minChain = 4

func (r *Record[R]) joinChain(previous *Record[R]) {
	if previous.chain == nil {
		previous.chain = new(chain)
		if previous.isProcessed() {
			previous.chain.next = 1
		}
		if previous.state == running {
			previous.chain.runningSince = previous.call.Began
		}
		if previous.retry != nil {
			previous.chain.failing = 1
		}
	}
	r.chain, r.place = previous.chain, previous.place+1
	if previous == r.partition.tail {
		r.streak = min(previous.streak+1, minChain)
	}
}

// isTooFarAhead reports whether r must wait for another key to catch up.
func (s *Scheduler[R]) isTooFarAhead(r *Record[R]) bool {
	p := r.partition
	if s.cfg.Ordering != ByKey || s.commitsPastGaps(p) {
		return false
	}
	for p.admittedSeq < r.seq {
		next := p.head
		if p.admitted != nil {
			next = p.admitted.next
		}
		if next.waits && next.seq > p.admittedSeq && s.isOutOfReach(next) {
			if next.streak < minChain {
				return true
			}
			p.passedStreak = true
		}
		if p.passedStreak && p.recordTime*time.Duration(next.Offset-p.head.Offset)/time.Duration(s.cfg.Concurrency) > drainTime {
			return true
		}
		p.admitted, p.admittedSeq = next, max(p.admittedSeq, next.seq)
	}
	return false
}

// isOutOfReach reports whether a drain might not get to a record that waits for others with its key.
func (s *Scheduler[R]) isOutOfReach(r *Record[R]) bool {
	k, p := r.chain, r.partition
	before := r.place - k.next
	if k.failing > 0 || before < minChain {
		return false
	}
	callTime := cmp.Or(k.callTime, p.recordTime)
	if !k.runningSince.IsZero() && p.records-p.queued >= maxPastSlowCall {
		callTime = max(callTime, s.now.Sub(k.runningSince))
	}
	sharing := 1 + len(s.lines[fresh])/s.cfg.Concurrency // the gaps of all partitions need calls
	return callTime*time.Duration(before)*time.Duration(sharing) > drainTime/2
}

// maxPastSlowCall records may pass a call that takes longer than expected, before its key counts as slow.
const maxPastSlowCall = 500
