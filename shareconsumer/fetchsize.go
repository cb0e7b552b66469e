package shareconsumer

import (
	"time"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// supply is what a node's last responses say about its next fetch. protocol.mu guards it.
type supply struct {
	round      locksize.Round // that with the member's largest share, in the last response with new records
	largeAt    time.Time      // when a round was last large
	crowdedAt  time.Time      // when a round was last crowded
	hasBacklog bool           // the last response was nearly of the largest default size
	refetches  int            // how many fetches in a row have returned early, since a Poll last got a record
}

const (
	// refetchesPerDoubling is how many fetches may return early without a record for Poll, before their limit doubles.
	// A large aborted transaction would otherwise take one request per record.
	refetchesPerDoubling = 8
	// runningPerLock is how many running jobs allow one more record in a fetch. The rule sees jobs that run in goroutines
	// as slow work, and a thousand goroutines would get one record per round trip.
	runningPerLock = 8
)

// noteSupply learns from the decoded response of a fetch. mu is held.
func (f *flight) noteSupply(now time.Time) {
	s := &f.n.supply
	if hasReturnedEarly := now.Sub(f.startedAt) < f.maxWait/2; hasReturnedEarly {
		s.refetches++
	} else {
		s.refetches = 0
	}
	records, bytes := 0, int64(0)
	var rounds []locksize.Round
	for key, got := range f.decoded {
		records += len(got.recs)
		bytes += got.bytes
		if got.end > 0 {
			rounds = append(rounds, f.before[key].partition.crowd.Note(got.first, got.end))
		}
	}
	f.n.proto.pace.sizes.Note(records, bytes)
	s.hasBacklog = records >= locksize.PerFetch*3/4 // transaction markers count toward a fetch's limit
	s.noteRounds(rounds, now)
}

func (s *supply) noteRounds(rounds []locksize.Round, now time.Time) {
	for i, r := range rounds {
		if i == 0 || r.Share() > s.round.Share() {
			s.round = r
		}
		if r.IsLarge() {
			s.largeAt = now
		}
		if r.IsCrowded() {
			s.crowdedAt = now
		}
	}
}

// isCrowded reports whether the member has lately competed with others for a partition's window. mu is held.
func (pr *protocol) isCrowded() bool {
	now := pr.now()
	for _, n := range pr.nodes {
		if now.Sub(n.supply.crowdedAt) < locksize.Soon {
			return true
		}
	}
	return false
}

// forgetRefetches ends the doubling of all fetches. mu is held.
func (pr *protocol) forgetRefetches() {
	for _, n := range pr.nodes {
		n.supply.refetches = 0
	}
}

// fetchSize returns the record limit of the node's next fetch, and whether the broker may exceed it to finish a batch.
// mu is held.
func (n *node) fetchSize() (records int32, allowsWholeBatches bool) {
	pr := n.proto
	limit := pr.pace.limit()
	if !pr.cfg.isSource {
		limit.Records = max(limit.Records, pr.countRunning()/runningPerLock)
	}
	most := pr.cfg.mostPerFetch()
	brokers := locksize.Brokers{Count: len(pr.nodes), Most: most, Sizes: pr.pace.sizes}
	size := max(limit.PerBroker(brokers, n.supply.round), pr.pace.requested())
	doublings := min(n.supply.refetches/refetchesPerDoubling, 31)
	return int32(min(int64(most), int64(size)<<doublings)), size >= most
}

// countRunning returns how many records the application has polled and not finished. mu is held.
func (pr *protocol) countRunning() (records int) {
	for _, n := range pr.nodes {
		for acq := range n.session.acquisitions {
			records += acq.unfinished
		}
		for _, p := range n.partitions {
			records -= len(p.marked)
		}
	}
	return records - pr.buffer.len()
}
