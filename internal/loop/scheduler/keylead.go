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
//
// Waiting must cost no speed, so these hold up nothing:
//
//   - A key whose records end within the buffer, as in an upload of a hundred events. The next uploads
//     can run beside it, whether their records follow it or alternate with it.
//   - A key that is too rare or quick to keep the other calls waiting. It catches up.
//   - A failing key. No drain could close its gap, and the successes of others are the evidence against it.
//
// And a key that is about as frequent as the bottleneck never waits. Two bottlenecks would otherwise take turns at holding each
// other up.
type keyLead[R comparable] struct {
	admitted    *Record[R] // the last that may start; nil if that has been removed
	admittedSeq uint64
	hasNoRival  bool // no record beyond admitted may start; reset whenever one is listed or fetched
	isHolding   bool // it has held back a call since the last check for congestion
}

// chain is shared by the buffered records of one key, if there are several.
type chain struct {
	next, last              uint32 // the places of its first record that is not processed, and of its last
	firstOffset, lastOffset int64  // at the places 0 and last
	failing                 int
	callTime                time.Duration // 0 if unknown
	hopefulTime             time.Duration // like callTime, but one slow call does not raise it
	runningSince            time.Time     // zero unless it has a running call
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

func (r *Record[R]) joinChain(previous *Record[R]) {
	if previous.chain == nil {
		previous.chain = &chain{firstOffset: previous.Offset}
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
	r.endChain()
}

// endChain makes r the last record of its chain.
func (r *Record[R]) endChain() {
	r.chain.last, r.chain.lastOffset, r.partition.lead.hasNoRival = r.place, r.Offset, false
}

func (k *chain) noteCall(took time.Duration) {
	k.hopefulTime, k.callTime, k.runningSince = min(k.callTime, took), average(k.callTime, took), time.Time{}
}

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
	l.hasNoRival, l.isHolding = true, true
	return nil
}

// bottleneckBefore returns the key that r must wait for, or nil.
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
		l.admitted, l.admittedSeq = next, max(l.admittedSeq, next.seq)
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
	othersTake := p.recordTime * time.Duration(float64(k.distance())*margin) / time.Duration(concurrency)
	catchesUp := othersTake >= cmp.Or(k.hopefulTime, r.guessCallTime(now)) // one slow call makes no bottleneck
	return k.failing == 0 && !hasEnded && !catchesUp
}

// guessCallTime stands in for the time of r's key while that has not been measured.
func (r *Record[R]) guessCallTime(now time.Time) time.Duration {
	k, p := r.chain, r.partition
	isLeftBehind := !k.runningSince.IsZero() && p.records-p.queued >= maxPastFirstCall
	if isLeftBehind {
		return max(p.recordTime, now.Sub(k.runningSince))
	}
	return p.recordTime
}
