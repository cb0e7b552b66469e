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
	leavesRoomForOthers := !last.isCrowded() || 2*batch <= size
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
