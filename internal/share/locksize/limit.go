package locksize

import "math"

// PerFetch is how many records all members together should lock in a partition with one fetch each. Kafka's default
// window has 2,000. The rest lets in a member that has got nothing so far, so that the others learn of it.
const PerFetch = 1500

const (
	// fullBrokers is how many brokers may each lock what a member can finish soon. More busy brokers divide that among them.
	fullBrokers = 3
	// A member's share of a window is at least an eighth of what it can finish soon, or leastShare if that is less. A
	// member that was idle would otherwise keep its tiny share, and spend its time on commits.
	leastShare         = 250
	leastShareFraction = 8
)

// Limit is what a member may lock.
type Limit struct {
	// Records is how many records the member can finish soon.
	Records int
	// Bytes limits the memory of the records that all brokers lock with one fetch each.
	Bytes int64
}

// Brokers describes the brokers from which a member fetches.
type Brokers struct {
	Count int
	// Idle is how many of them had no records at their last fetch.
	Idle int
	// Most is the largest fetch from one of them. Unless the application has chosen it, it is [PerFetch].
	Most  int
	Sizes Sizes
}

// PerBroker returns how many records a broker may lock, which is at least one. last is the latest round in that
// broker's partitions.
func (l Limit) PerBroker(b Brokers, last Round) int {
	share := int(math.Round(float64(max(b.Most, PerFetch)) * last.Share()))
	share = max(share, min(leastShare, l.Records/leastShareFraction))
	return max(1, min(l.affordable(b), share, b.Most))
}

// affordable returns how many records from each broker the member can finish soon, and keep in memory.
func (l Limit) affordable(b Brokers) int {
	quickEnough := int64(l.Records * fullBrokers / max(b.Count-b.Idle, fullBrokers))
	smallEnough := l.Bytes / max(1, b.Sizes.average) / int64(max(1, b.Count))
	return int(min(quickEnough, smallEnough))
}

// AllowsWholeBatches reports whether a broker may exceed PerBroker to finish a producer's batch of that many records.
// That saves it much work: if a fetch ends inside a batch, the broker tracks each of the fetch's offsets separately, and
// sends that batch again with the next. batch is 0 if the member has seen none yet.
func (l Limit) AllowsWholeBatches(b Brokers, last Round, batch int) bool {
	size := l.PerBroker(b, last)
	leavesRoomForOthers := !last.IsCrowded() || 2*batch <= size
	return batch > 0 && size+batch <= l.affordable(b) && leavesRoomForOthers
}

// Sizes estimates the memory that the next records take. The size of a response cannot limit that, because records may
// be compressed to a thousandth.
type Sizes struct{ average int64 }

// Of returns about how many bytes some records take.
func (s *Sizes) Of(records int) int64 { return s.average * int64(records) }

// Note adds the records of a response, which take bytes together. The estimate rises immediately and falls slowly, since
// the next response may come from another topic.
func (s *Sizes) Note(records int, bytes int64) {
	if records == 0 {
		return
	}
	average := bytes / int64(records)
	s.average = max(average, (s.average+average)/2)
}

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

// IsLarge reports whether the members lock so much that the window may be full.
func (r Round) IsLarge() bool { return r.own+r.others >= halfWindow }

// IsCrowded reports whether the window may be full, and other members need a good part of it.
func (r Round) IsCrowded() bool { return r.IsLarge() && r.others >= halfWindow/4 }

// IsShared reports whether other members have taken about as much as this one, or more. A few offsets may be only markers.
func (r Round) IsShared() bool { return 2*r.others > r.own }

// Share returns the member's fraction of the round. It is 1 for the zero value.
func (r Round) Share() float64 {
	if r.own == 0 {
		return 1
	}
	return min(r.mostShare, float64(r.own)/float64(r.own+r.others))
}
