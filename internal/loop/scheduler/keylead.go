package scheduler

import (
	"cmp"
	"math"
	"time"
)

// keyLead limits how far a partition's calls run ahead of a key that decides its speed (rule 11).
//
// Suppose that every tenth record has the same key, and 64 calls run. That key gets one call at a time,
// so after half a minute the others are 15,000 records ahead of it. None of them is committed any sooner
// for that. But a drain has only seconds to close the gaps, and the partition's next owner would repeat
// all the rest. So a record waits if a drain could not get to an earlier one, whose key is a bottleneck.
// The other keys thus get ahead by about 2.5 s of that key's work, which is half of drainTime, or by minChain
// of its records if that is more.
//
// Waiting must cost no speed, so these hold up nothing:
//
//   - A key whose records end within the buffer, as in an upload of a hundred events. The next uploads
//     can run beside it, whether their records follow it or alternate with it.
//   - A key that is too rare or quick to keep the other calls waiting, because it is not clearly slower than
//     all others together. It catches up.
//   - A failing key. No drain could close its gap, and the successes of others are the evidence against it.
//
// And a key that is about as frequent as the bottleneck never waits. Two bottlenecks would otherwise take turns at holding each
// other up.
type keyLead[R comparable] struct {
	admitted    *Record[R] // the last record that is known not to be behind a bottleneck; nil if that has been removed
	admittedSeq uint64     // the highest seq that has been admitted
	hasNoRival  bool       // no record beyond admitted may start; cleared whenever one is listed or fetched
	isHolding   bool       // a call was held back since the last check for congestion
}

// chain is shared by the buffered records of one key, if there are several.
type chain struct {
	next         uint32        // the place of its first record that is not processed
	last         uint32        // the place of its last record
	firstOffset  int64         // the offset of the record at place 0
	lastOffset   int64         // the offset of its last record
	failing      int           // how many of its records have a retry
	callTime     time.Duration // the moving average of its calls' times; 0 if unknown
	hopefulTime  time.Duration // like callTime, but one slow call does not raise it
	runningSince time.Time     // when its running call began; zero if it has none
}

const (
	// minChain records of a key never hold up others. Otherwise calls that take seconds would stop at the
	// first key that occurs twice, and leave most of Concurrency unused.
	minChain = 4
	// endedAfter is how many times its usual distance a key must be absent to count as ended.
	endedAfter = 8
	// maxPastFirstCall records may pass a key's first call, before the time that it has taken so far counts.
	maxPastFirstCall = 500
)

// newChain returns a chain whose only record is r.
func newChain[R comparable](r *Record[R]) *chain {
	k := &chain{firstOffset: r.Offset}
	if r.isProcessed() {
		k.next = 1
	}
	if r.state == running {
		k.runningSince = r.call.Began
	}
	if r.retry != nil {
		k.failing = 1
	}
	return k
}

// joinChain appends r to the chain of the previous record with its key.
func (r *Record[R]) joinChain(previous *Record[R]) {
	if previous.chain == nil {
		previous.chain = newChain(previous)
	}
	r.chain = previous.chain
	r.place = previous.place + 1
	r.endChain()
}

// endChain makes r the last record of its chain.
func (r *Record[R]) endChain() {
	r.chain.endAt(r.place, r.Offset)
	r.partition.lead.allowRivals()
}

func (k *chain) endAt(place uint32, offset int64) {
	k.last = place
	k.lastOffset = offset
}

// continueAt sets the place of the first record that is not processed.
func (k *chain) continueAt(place uint32) { k.next = place }

func (k *chain) countFailing(n int) { k.failing += n }

func (k *chain) beginCall(now time.Time) { k.runningSince = now }

func (k *chain) endCall(took time.Duration) {
	k.hopefulTime = min(k.callTime, took)
	k.callTime = average(k.callTime, took)
	k.runningSince = time.Time{}
}

// reset has all of the partition's records examined again.
func (l *keyLead[R]) reset() { *l = keyLead[R]{} }

// allowRivals makes the next choose look for a rival of the bottleneck again.
func (l *keyLead[R]) allowRivals() { l.hasNoRival = false }

func (l *keyLead[R]) forget(r *Record[R]) {
	if r == l.admitted {
		l.admitted = nil
	}
}

// choose returns first, which is the oldest fresh record of its partition, if it may start. Otherwise it returns
// another that may, or nil.
func (l *keyLead[R]) choose(first *Record[R], concurrency int, now time.Time, mayRun func(*Record[R]) bool) *Record[R] {
	bottleneck := l.bottleneckBefore(first, concurrency, now)
	if bottleneck == nil {
		return first
	}
	if !l.hasNoRival {
		for _, r := range first.partition.queues[fresh] {
			if r.chain.rivals(bottleneck) && mayRun(r) {
				return r
			}
		}
	}
	l.hasNoRival = true
	l.isHolding = true
	return nil
}

// bottleneckBefore returns the key that r must wait for, or nil. It admits the records before r up to that key's.
func (l *keyLead[R]) bottleneckBefore(r *Record[R], concurrency int, now time.Time) *chain {
	for l.admittedSeq < r.seq {
		next := r.partition.head
		if l.admitted != nil {
			next = l.admitted.next
		}
		isUnreached := next.waits && next.seq > l.admittedSeq
		if isUnreached && next.outlastsDrain(now) && next.hasBottleneckKey(concurrency, now) {
			return next.chain
		}
		l.admitted = next
		l.admittedSeq = max(l.admittedSeq, next.seq)
	}
	return nil
}

// distance returns how many offsets a key's records are apart on average.
func (k *chain) distance() int64 { return max(1, (k.lastOffset-k.firstOffset)/int64(max(1, k.last))) }

// rivals reports whether k, which may be nil, is at least half as frequent as another key.
func (k *chain) rivals(other *chain) bool {
	return k != nil && k.last-k.next >= minChain && k.distance() <= 2*other.distance()
}

// outlastsDrain reports whether the records that r waits for would take more than half of drainTime.
func (r *Record[R]) outlastsDrain(now time.Time) bool {
	before := r.place - r.chain.next
	return before >= minChain && cmp.Or(r.chain.callTime, r.guessCallTime(now))*time.Duration(before) > drainTime/2
}

// hasBottleneckKey reports whether the other calls get through the records between two of r's key faster than the key
// does, and will keep doing so.
func (r *Record[R]) hasBottleneckKey(concurrency int, now time.Time) bool {
	k, p := r.chain, r.partition
	hasEnded := p.tail.Offset-k.lastOffset > endedAfter*k.distance()
	// A key that is only just slower than the others is faster at times. And a few records can be close together by chance.
	margin := max(1.5, 1+6/math.Sqrt(float64(k.last)))
	othersTake := p.turns.recordTime * time.Duration(float64(k.distance())*margin) / time.Duration(concurrency)
	catchesUp := othersTake >= cmp.Or(k.hopefulTime, r.guessCallTime(now)) // one slow call makes no bottleneck
	return k.failing == 0 && !hasEnded && !catchesUp
}

// guessCallTime stands in for the time of r's key while that has not been measured.
func (r *Record[R]) guessCallTime(now time.Time) time.Duration {
	k, p := r.chain, r.partition
	isLeftBehind := !k.runningSince.IsZero() && p.records-p.queued >= maxPastFirstCall
	if isLeftBehind {
		return max(p.turns.recordTime, now.Sub(k.runningSince))
	}
	return p.turns.recordTime
}
