package locksize

import (
	"cmp"
	"math"
	"time"
)

const (
	// Soon is how long the records of a fetch should take. Twice as much still fits in a shutdown.
	Soon = 2 * time.Second
	// Most is the largest result of [Pace.Records].
	Most = 10_000
	// Sample is how many records a member locks if its first work says nothing about its rate.
	Sample = 16
	// growth is how many more records each finished one allows. One quick record does not show that all are quick.
	growth = 16
	// soonsPerLock is how often Soon fits into Kafka's default lock duration.
	soonsPerLock = 15
)

// Work is a call of a handler, or what an application has done between two polls.
type Work struct {
	Records int
	Took    time.Duration
	End     End
	// IsBatch means that the application gets all records at once, so that more of them might take no longer.
	IsBatch bool
	// Concurrency, if above 1, is how many such calls run side by side.
	Concurrency int
	// Lock is how long the member's locks last, or 0 if it renews them. Only serial work has it.
	Lock time.Duration
}

// End says how some [Work] has ended.
type End uint8

const (
	// Finished work has completed all of its records.
	Finished End = iota
	// Cut work has run out of time. Its Records are only those that it has completed.
	Cut
	// PartlyFailed work has completed some of its records before it failed.
	PartlyFailed
	// Failed work has completed no record.
	Failed
	// Skipped work has not run its records, as when they are postponed.
	Skipped
)

// soon returns how long the records of a fetch should take, which is less than [Soon] if locks are short. Scaling the
// number of records instead would round each step from one record to two back down.
func (w Work) soon() time.Duration {
	return min(Soon, cmp.Or(w.Lock/soonsPerLock, Soon))
}

// fitting returns how many records can be finished soon at the rate of w.
func (w Work) fitting() int {
	records := float64(w.Records) * float64(w.soon()) / float64(max(w.Took, time.Microsecond))
	return int(min(Most, math.Round(records)))
}

// differsInSize reports whether one of two batches had at least twice the records of the other.
func (w Work) differsInSize(v Work) bool {
	return max(w.Records, v.Records) >= 2*min(w.Records, v.Records)
}

// Pace is how many records a member can finish soon. The zero value has seen no work.
type Pace struct {
	records int // 0 before the first work

	last    Work          // the last serial work that has not failed
	other   Work          // an earlier one, of a different size
	average time.Duration // the moving average of the concurrent calls' times

	trial trial
}

// Records returns how many records to lock.
func (p *Pace) Records() int { return max(1, p.records) }

// Longest returns the time of the slower of the two serial works that p remembers.
func (p *Pace) Longest() time.Duration { return max(p.last.Took, p.other.Took) }

// leastPatience is how long the records of one fetch may wait, even if the work before them was quick.
const leastPatience = Soon * 5 / 2

// Patience returns how long the records that a broker locks now may wait. A longer wait means that the work has slowed
// down, so that the member has locked too many.
func (p *Pace) Patience() time.Duration {
	return max(leastPatience, 2*p.Longest(), 2*p.average)
}

// Note adapts the pace to some work that has ended.
func (p *Pace) Note(w Work) {
	switch {
	case w.End == Skipped:
		p.records = cmp.Or(p.records, Sample)
	case w.End == Failed, w.End == PartlyFailed:
		p.noteFailure(w)
	case w.Concurrency > 1:
		p.noteConcurrent(w)
	default:
		p.noteSerial(w)
	}
	p.records = min(p.Records(), Most)
}

// noteFailure keeps an outage's quick failures from looking like quick work.
func (p *Pace) noteFailure(w Work) {
	switch {
	case w.Took >= Soon && w.Concurrency > 1:
		p.noteConcurrent(w)
	case w.Took >= w.soon():
		// A batch may have failed because it took too long, as when its transaction has timed out.
		p.records = min(p.Records(), w.fitting())
		p.trial.note(w.Records)
	case w.End == PartlyFailed:
		// It may have failed at its second record, which says nothing about the rate. But without any
		// growth, each few failing records would delay those behind them by another backoff.
		p.records = max(p.records, 2*w.Records)
	default:
		p.records = cmp.Or(p.records, Sample)
	}
}

func (p *Pace) noteConcurrent(w Work) {
	p.average = (7*cmp.Or(p.average, w.Took) + w.Took) / 8
	p.records = p.towardRateOf(Work{Records: w.Concurrency, Took: p.average}, w.Records)
}

// noteSerial adapts the pace to serial work that has not failed.
//
// For a batch, the rate alone is not enough. A bulk load that takes three seconds for any number of records would get
// fewer each time, and end at one. So the size changes by a factor of at least two, which shows whether
// the time depends on it.
func (p *Pace) noteSerial(w Work) {
	if w.differsInSize(p.last) {
		p.other = p.last
	}
	p.last = w
	p.trial.note(w.Records)
	switch {
	case w.End == Cut || !w.IsBatch:
		p.records = p.towardRateOf(w, w.Records)
	case p.hasFixedCost():
		p.trial = trial{}
		p.records = max(p.records, 4*w.Records, p.towardRateOf(w, w.Records))
		p.records = min(p.records, p.fittingInLock())
	case w.Took < w.soon():
		p.records = max(2*w.Records, p.towardRateOf(w, w.Records))
	case w.Records == 1:
		p.records = p.trial.next()
	default:
		p.records = min(w.Records/2, w.fitting())
	}
}

// towardRateOf returns how many records can be finished soon at the rate of w, but allows only the growth that the
// finished records have earned.
func (p *Pace) towardRateOf(w Work, finished int) int {
	earned := int(int64(growth*finished) * int64(w.soon()) / int64(Soon))
	return min(w.fitting(), p.Records()+max(earned, finished))
}

// fittingInLock limits a batch that has a fixed cost, and may have a cost per record too. The latter may take half of the
// time that the former leaves of the locks.
func (p *Pace) fittingInLock() int {
	if p.last.Lock == 0 {
		return Most
	}
	perRecord := (p.last.Took - p.other.Took) / time.Duration(p.last.Records-p.other.Records)
	if perRecord <= 0 {
		return Most
	}
	fixed := p.last.Took - perRecord*time.Duration(p.last.Records)
	return int(min(Most, (p.last.Lock-fixed)/2/perRecord))
}

// hasFixedCost reports whether at least twice the records have taken less than half as long again.
func (p *Pace) hasFixedCost() bool {
	small, large := p.last, p.other
	if small.Records > large.Records {
		small, large = large, small
	}
	hasSlowedDown := p.last.Took > 2*p.other.Took
	return small.differsInSize(large) && large.Took < small.Took*3/2 && !hasSlowedDown
}
