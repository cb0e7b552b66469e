package group

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// seeking skips the long ranges that earlier owners have finished. Otherwise each new owner would download
// everything behind the oldest gap, only for the scheduler to discard it.
//
// A seek must not hide a truncation, which the scheduler detects by the leader epoch of the records (see
// [scheduler.Finished]). So it goes to the last offset of a range, not past it. Leader epochs never decrease
// within a log. If the first record there has no higher epoch than the finished ranges, neither has any record
// that was skipped. If its epoch is higher, the member goes back and reads every record. Querying the leader with
// OffsetForLeaderEpoch was rejected, because the log could be truncated between the response and the seek.
//
// SetOffsets drops what kgo has buffered or requested for all partitions. The member therefore works in rounds,
// each of which lasts until it has polled all that kgo held at the start. It seeks only at the end of a round, in
// all partitions together, and only if that saves more bytes than kgo held.
//
// Only Poll uses the fields, except for hasInheritedRanges.
type seeking struct {
	hasInheritedRanges bool // some assignment has inherited finished ranges

	seeks       map[*assignment]seek // the seeks that are planned for the end of this round
	roundBytes  int64                // the most bytes that kgo has held in this round
	roundRemain int64                // how many records must be polled until the round ends
}

// seek is a possible move from within a finished range to its last offset.
type seek struct {
	from  scheduler.Position // the position before the seek
	to    int64              // the last offset of the range
	bytes int64              // the estimated size of the records between the two
}

const (
	// minSeekBytes is twice the default limit for a batch, since the broker returns the whole batch of the
	// target offset.
	minSeekBytes = 2 << 20
	// wireOverhead is about what a record takes in a batch besides its key, value and headers.
	wireOverhead = 8
)

// seekOverFinished plans seeks after a poll, and carries them out at the end of a round. The poll must still be
// blocking rebalances.
func (ms *membership) seekOverFinished(fetches kgo.Fetches) {
	mustSeek := false
	ms.mu.Lock()
	if ms.hasInheritedRanges {
		endsRound := ms.planSeeks(fetches)
		if endsRound {
			mustSeek = ms.startSeeks()
		}
	}
	ms.mu.Unlock()
	if mustSeek {
		ms.rewind()
	}
}

// planSeeks plans a seek for each partition that a poll has left in a long finished range. It reports whether the
// poll has ended a round. ms.mu is held.
func (ms *membership) planSeeks(fetches kgo.Fetches) (endsRound bool) {
	heldBytes := ms.cl.BufferedFetchBytes()
	heldRecords := ms.cl.BufferedFetchRecords()
	fetches.EachPartition(func(f kgo.FetchTopicPartition) {
		bytes := wireSize(f.Records)
		heldBytes += bytes
		if a := ms.owned.partitions[partitionKey{f.Topic, f.Partition}]; a != nil && len(f.Records) > 0 {
			if s := a.possibleSeek(&f.FetchPartition, bytes); s.bytes >= minSeekBytes {
				ms.seeks[a] = s
			}
		}
	})
	ms.roundBytes = max(ms.roundBytes, heldBytes)
	if ms.roundRemain == 0 {
		ms.roundRemain = heldRecords
	} else {
		ms.roundRemain = max(0, min(heldRecords, ms.roundRemain-int64(fetches.NumRecords())))
	}
	return ms.roundRemain == 0
}

// wireSize estimates how many bytes records take in an uncompressed batch.
func wireSize(recs []*kgo.Record) (bytes int64) {
	for _, r := range recs {
		bytes += int64(wireOverhead + len(r.Key) + len(r.Value))
		for _, h := range r.Headers {
			bytes += int64(len(h.Key) + len(h.Value))
		}
	}
	return bytes
}

// possibleSeek returns the seek that may follow polled records of the given size, or zero.
func (a *assignment) possibleSeek(f *kgo.FetchPartition, bytes int64) seek {
	first, last := f.Records[0], f.Records[len(f.Records)-1]
	next := last.Offset + 1
	i := slices.IndexFunc(a.inherited.Ranges, func(r scheduler.Range) bool { return r.From <= next && next < r.To })
	if i < 0 || last.LeaderEpoch > a.inherited.LeaderEpoch {
		return seek{}
	}
	to := a.inherited.Ranges[i].To - 1
	if to >= f.HighWatermark || to <= a.noSeekUpTo { // beyond the log, kgo would apply its reset offset
		return seek{}
	}
	bytesPerOffset := max(1, bytes/(next-first.Offset))
	return seek{
		from:  scheduler.Position{Offset: next, LeaderEpoch: last.LeaderEpoch},
		to:    to,
		bytes: (to - next) * bytesPerOffset,
	}
}

// startSeeks ends a round. If its seeks save more bytes than kgo would drop, it makes them pending rewinds. ms.mu is held.
func (ms *membership) startSeeks() (isWorthIt bool) {
	defer clear(ms.seeks)
	var saved int64
	for a, s := range ms.seeks {
		hasEnded := ms.owned.of(a.id) == nil
		hasMoved := a.next != s.from.Offset || a.rewindTo != nil
		if hasEnded || hasMoved {
			delete(ms.seeks, a)
		} else {
			saved += s.bytes
		}
	}
	isWorthIt = saved > ms.roundBytes
	ms.roundBytes = 0
	if !isWorthIt {
		return false
	}
	for a, s := range ms.seeks {
		a.unverified = &s
		a.rewindTo = &scheduler.Position{Offset: s.to, LeaderEpoch: a.inherited.LeaderEpoch}
	}
	return true
}

// verifySeek checks the first record after a seek, and undoes the seek if the skipped offsets may have new
// records. ms.mu is held.
func (ms *membership) verifySeek(a *assignment, first *kgo.Record) {
	s := a.unverified
	a.unverified = nil
	switch {
	case s == nil:
	case first.Offset <= s.from.Offset && first.LeaderEpoch > s.from.LeaderEpoch: // kgo has found a truncation before the seek
		a.next = min(a.next, s.from.Offset)
	case first.Offset < s.to || first.LeaderEpoch > a.inherited.LeaderEpoch: // an earlier offset may be kgo's reset offset
		a.noSeekUpTo = s.to
		ms.rewindSoon(a, s.from)
	}
}
