package locksize

import (
	"math"
	"time"
)

// Window is a member's view of one partition. A broker locks records only within a window that begins at the oldest
// unfinished one. If 32 members each locked 200 records, 22 would get none.
//
// No request tells a member how many others want the partition. But the offsets between two of its own fetches have gone
// to them, so each member takes that fraction of [PerFetch] which it has had of the last round.
//
// One round is a poor sample. Members that have waited fetch in a burst, and one of them may see only 150 offsets go to the
// other 31. It would lock 360 records instead of 47, and the window would stand still until it has finished them. That
// causes the next burst. So a share falls immediately, but rises only with the average of the recent rounds.
type Window struct {
	first, end int64 // the offsets that the member has locked last

	recentOwn, recentOthers float64 // sums over the rounds, in which each counts less than the next
}

// roundWeight is how much a round counts, compared with the next.
const roundWeight = 0.75

// Note records that the member has locked the offsets from first to before end in their first delivery. It returns the
// round that has ended with that.
func (w *Window) Note(first, end int64) Round {
	var r Round
	if hasLocked := w.end > 0; hasLocked {
		r = Round{own: w.end - w.first, others: max(0, first-w.end)}
		w.recentOwn = w.recentOwn*roundWeight + float64(r.own)
		w.recentOthers = w.recentOthers*roundWeight + float64(min(r.others, 2*window)) // more means that the member was away
		r.mostShare = min(w.recentOwn/(w.recentOwn+w.recentOthers), r.mostAfter(end-first)/PerFetch)
	}
	w.first = first
	w.end = end
	return r
}

// Round is how many offsets of a partition went to a member and to the others, from one of its fetches to the next.
type Round struct {
	own, others int64
	mostShare   float64 // what the earlier rounds and the latest fetch allow
}

// mostAfter returns how many records may follow the fetch that has ended the round.
func (r Round) mostAfter(fetched int64) float64 {
	switch {
	case r.others == 0:
		return math.Inf(1)
	case r.others >= PerFetch && r.own+r.others >= window:
		// The others may have waited for this member's records, so the round understates what they need.
		return float64(fetched) / 2
	}
	return 2 * float64(fetched) // the first rounds of a backlog are too short to show all members
}

// window is Kafka's default window.
const window = 2000

// halfWindow is half of Kafka's default window.
const halfWindow = window / 2

// MayFillWindow reports whether the members have locked so much that the window may be full. took is the round's
// duration: even a trickle makes a large round if the member has had nothing for long.
func (r Round) MayFillWindow(took time.Duration) bool { return took < Soon && r.isLarge() }

// ShowsCrowd reports whether the member competes with others for the window. isFull means that the fetch which has ended
// the round has reached its limit. Others may then fill the window before the member has seen a large round, so sharing
// the partition at all counts.
func (r Round) ShowsCrowd(took time.Duration, isFull bool) bool {
	isShared := 2*r.others > r.own // a few offsets may be only markers
	return took < Soon && r.isCrowded() || isFull && isShared
}

func (r Round) isLarge() bool { return r.own+r.others >= halfWindow }

// isCrowded reports whether the round is large, and other members need a good part of the window.
func (r Round) isCrowded() bool { return r.isLarge() && r.others >= halfWindow/4 }

// Share returns the member's fraction of the round. It is 1 for the zero value.
func (r Round) Share() float64 {
	if r.own == 0 {
		return 1
	}
	return min(r.mostShare, float64(r.own)/float64(r.own+r.others))
}
