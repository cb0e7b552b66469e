package scheduler

import (
	"slices"
	"time"
)

// quota divides a consumer group's buffer, so that no partition keeps the others out of it (rule 10).
//
// The source returns one response after another. Suppose that it holds a megabyte for a partition whose
// records take 20 ms each. It will not see another partition's new record for minutes. So a congested
// member rations: it keeps fetching, and what comes for a partition at its quota waits among the [arrivals].
//
// A partition is blocked if it has a failing record, or if its records wait while the member rations.
//
//   - A partition with enough work for the next calls gets the backlog quota: half of MaxBytes, divided among the backlogs.
//     One that only waits for a hot key gets more, because its next records may have other keys.
//   - Once blocked partitions hold half, each gets only the base quota: a quarter, divided among all partitions.
//   - Once they hold three quarters, they are trimmed: the records beyond the base quota become arrivals again.
//
// The last rule is needed because a partition's records are in the buffer by the time it turns out to be blocked.
// The records that stay are copied: see detach.
type quota[R comparable] struct {
	cfg        *Config[R]
	congestion *congestion

	partitions    int             // how many partitions the member has
	watched       []*partition[R] // the partitions that are blocked, large or at their quota; apply looks at no others
	blockedBytes  int64           // how many bytes the blocked partitions have in the buffer
	failingOutput int64           // how many bytes of output the partitions with a failing record hold
	isValid       bool            // the result of the last apply still holds
}

// partitionQuota is what [quota] knows about one partition.
type partitionQuota struct {
	isWatched bool // the partition is in quota.watched
	isReached bool // the partition is at its quota, and takes no more records into the buffer
	// wasTrimmed prevents a second trim for as long as the partition stays blocked. A record of a quarter of MaxBytes would
	// otherwise keep leaving the buffer and returning.
	wasTrimmed bool
}

// minBacklogs is the least number by which the backlog quota is divided. It leaves space for the next partitions when the
// first one gets a backlog.
const minBacklogs = 4

func (q *quota[R]) divideAmong(partitions int) { q.partitions = partitions }

// invalidate makes the next apply decide again.
func (q *quota[R]) invalidate() { q.isValid = false }

// base returns the base quota, which is how many bytes each partition may hold in any case.
func (q *quota[R]) base() int64 { return q.cfg.MaxBytes / 4 / int64(max(1, q.partitions)) }

func (q *quota[R]) isRationing() bool { return q.congestion.isCongested && q.partitions > 1 }

func (q *quota[R]) isBlocked(p *partition[R]) bool {
	if p.failing > 0 {
		return true
	}
	return q.isRationing() && (p.queued > 0 || p.isInCall())
}

// isInCall reports whether a call has records of p, which it may hand back.
func (p *partition[R]) isInCall() bool {
	// A call of several partitions counts as running only in the first.
	isTailRunning := p.tail != nil && p.tail.state == running
	return p.turns.running > 0 || isTailRunning
}

// isLarge reports whether a partition takes up half of the buffer, as it does behind a slow key.
func (q *quota[R]) isLarge(p *partition[R]) bool {
	mayCrowdOutOthers := q.cfg.Ordering == ByKey && q.partitions > 1
	return mayCrowdOutOthers && p.records >= minBuffered && p.bytes > q.cfg.MaxBytes/2
}

// expectsRoomSoon reports whether p is large although it is healthy, and no record has waited long. Its next commit should then
// make room. Until that, the member leaves further records in the source. If a key is slow after all, congestion ends the wait.
//
// Fetching on would pause p, and the broker holds a request without p for kgo.FetchMaxWait if the other partitions are quiet.
// A fast member would stand still for that long each time that it fills half of its buffer.
func (q *quota[R]) expectsRoomSoon(p *partition[R]) bool {
	return !q.isRationing() && p.failing == 0 && q.isLarge(p)
}

func (q *quota[R]) anyExpectsRoomSoon() bool {
	return slices.ContainsFunc(q.watched, q.expectsRoomSoon)
}

// watchCongested watches the partitions that congestion has blocked, and detaches those whose oldest record has been in the
// buffer since the previous check.
func (q *quota[R]) watchCongested(partitions []*partition[R]) {
	q.invalidate()
	if !q.congestion.isCongested {
		return
	}
	for _, p := range partitions {
		q.watch(p)
		if p.queued > 0 && p.head.seq <= q.congestion.checkedSeq {
			p.detach(q.cfg)
		}
	}
}

// watch has apply look at p from now on, if p is blocked or large.
func (q *quota[R]) watch(p *partition[R]) {
	q.invalidate()
	if !p.quota.isWatched && (q.isBlocked(p) || q.isLarge(p)) {
		p.quota.isWatched = true
		q.watched = append(q.watched, p)
	}
}

func (q *quota[R]) forget(p *partition[R]) {
	q.invalidate()
	if p.quota.isWatched {
		q.watched = without(q.watched, p)
	}
}

// quotaLimits is what one apply holds all watched partitions to.
type quotaLimits struct {
	base, backlog int64 // the two quotas, in bytes
	isTight       bool  // blocked partitions hold more than half of MaxBytes
	mustTrim      bool  // they hold more than three quarters
}

// apply decides which partitions are at their quota, and calls trim for those that must shrink. hasFailing says whether any
// record is failing. It reports whether [admission] must decide again.
func (q *quota[R]) apply(now time.Time, hasFailing bool, trim func(p *partition[R], keptBytes int64)) (affectsAdmission bool) {
	if q.isValid && !hasFailing {
		return false
	}
	q.isValid = !hasFailing
	limits := q.recount()
	for _, p := range q.watched {
		exceedsBase := q.isBlocked(p) && p.bytes >= limits.base && p.records >= minBuffered
		isReached := exceedsBase && limits.isTight || q.hasBacklogQuota(p, limits) || q.isLarge(p)
		if isReached != p.quota.isReached || p.failing > 0 {
			affectsAdmission = true
		}
		p.quota.isReached = isReached

		isWorthTrimming := !p.quota.wasTrimmed && (p.failing > 0 || p.bytes > 2*limits.base)
		if exceedsBase && limits.mustTrim && isWorthTrimming {
			p.quota.wasTrimmed = true
			before := p.bytes
			trim(p, limits.base)
			q.blockedBytes -= before - p.bytes
		}

		isRationed := isReached && q.isRationing()
		keepsFailing := p.failing > 0 && p.head.retry != nil && now.Sub(p.head.retry.since) >= detachAfter
		if isRationed || keepsFailing {
			p.detach(q.cfg)
		}

		isBlocked := q.isBlocked(p)
		p.quota.isWatched = isBlocked || isReached
		if !isBlocked {
			p.quota.wasTrimmed = false
		}
	}
	q.watched = slices.DeleteFunc(q.watched, func(p *partition[R]) bool { return !p.quota.isWatched })
	return affectsAdmission
}

// recount updates blockedBytes and failingOutput, and returns the limits that follow from them.
func (q *quota[R]) recount() quotaLimits {
	q.blockedBytes = 0
	q.failingOutput = 0
	base := q.base()
	backlogs := 0
	for _, p := range q.watched {
		if q.isBlocked(p) {
			q.blockedBytes += p.bytes
		}
		if p.failing > 0 {
			q.failingOutput += p.output
		}
		if p.quota.isReached || p.bytes >= base {
			backlogs++
		}
	}
	quarter := q.cfg.MaxBytes / 4
	limits := quotaLimits{base: base, backlog: base, isTight: q.blockedBytes > 2*quarter, mustTrim: q.blockedBytes > 3*quarter}
	if !limits.isTight {
		limits.backlog = max(base, 2*quarter/int64(max(minBacklogs, backlogs+1)))
	}
	return limits
}

// hasBacklogQuota reports whether a rationed partition has filled the backlog quota, and has enough work for the next calls.
func (q *quota[R]) hasBacklogQuota(p *partition[R], limits quotaLimits) bool {
	hasEnoughWork := p.freshRecords(q.cfg.Ordering) >= max(minBuffered, q.cfg.MaxRecords, q.cfg.Concurrency)
	return q.isRationing() && p.bytes >= limits.backlog && hasEnoughWork
}

// applyQuotas connects [quota] to the parts that its decisions affect.
func (s *Scheduler[R]) applyQuotas() {
	affectsAdmission := s.quota.apply(s.clock.now, s.retries.failing > 0, s.trim)
	if affectsAdmission {
		s.admission.invalidate()
	}
}

// trim turns the queued records beyond p's first keptBytes into arrivals.
func (s *Scheduler[R]) trim(p *partition[R], keptBytes int64) {
	last := p.lastToKeep(keptBytes, s.clock.now)
	if last == p.tail {
		return
	}
	s.arrivals.handBack(p, last.next)
	// A commit in progress may already cover the markers after last.
	p.next = Position{last.next.Offset, last.LeaderEpoch}
	if len(p.gaps.finished.Ranges) > 0 {
		p.next.LeaderEpoch = last.next.LeaderEpoch // see progressPastGaps
	}
	for r := last.next; r != nil; {
		s.remove(r)
		next := r.next
		r.next = nil
		r = next
	}
	last.next = nil
	p.tail = last
	p.parked = slices.DeleteFunc(p.parked, func(r *Record[R]) bool { return r.state == removed })
	s.unlinkRemovedSuccessors(p)
}

// lastToKeep returns the last record that a trim must leave in the buffer.
func (p *partition[R]) lastToKeep(keptBytes int64, now time.Time) (last *Record[R]) {
	var unprocessed int
	var bytes int64
	for r := p.head; r != nil; r = r.next {
		isWithinQuota := unprocessed < minBuffered || bytes < keptBytes
		// An arrival has no retry, so the record would lose its verdict or its RetryAfter.
		needsItsRetry := r.retry != nil && (r.retry.isCondemned() || r.retry.hasRetryAfter(now))
		if isWithinQuota || r.state != queued || needsItsRetry {
			last = r
		}
		bytes += int64(r.Size)
		if !r.isProcessed() {
			unprocessed++
		}
	}
	return last
}

// unlinkRemovedSuccessors makes each record whose successor was trimmed the last of its key.
func (s *Scheduler[R]) unlinkRemovedSuccessors(p *partition[R]) {
	for r := p.head; r != nil; r = r.next {
		if r.successor == nil || r.successor.state != removed {
			continue
		}
		r.successor = nil
		if r.chain != nil {
			r.endChain()
		}
		if key, ok := s.cfg.Key(r.Value); ok && p.lastOfKey != nil {
			p.lastOfKey[key] = r
		}
	}
}
