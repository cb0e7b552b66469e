package shareconsumer

import (
	"cmp"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// supply is what a node's last responses say about its next fetch. protocol.mu guards it.
type supply struct {
	round      locksize.Round // that with the member's largest share, in the last response with new records
	largeAt    time.Time      // when a round was last large
	crowdedAt  time.Time      // when a round was last crowded
	batch      int            // the records of the largest batch in the last response that had any
	isIdle     bool           // the last response had no records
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
	records, batch, bytes := 0, 0, int64(0)
	var rounds []round
	for key, got := range f.decoded {
		records += len(got.recs)
		bytes += got.bytes
		batch = max(batch, largestBatch(got.raw.bytes))
		if got.end > 0 {
			rounds = append(rounds, f.before[key].partition.endRound(got, now))
		}
	}
	f.n.proto.pace.sizes.Note(records, bytes)
	s.isIdle = records == 0
	s.batch = cmp.Or(batch, s.batch)
	s.hasBacklog = nearlyFills(records, locksize.PerFetch)
	s.noteRounds(rounds, nearlyFills(records, int(f.req.(*kmsg.ShareFetchRequest).MaxRecords)), now)
}

// round is a [locksize.Round] with its duration.
type round struct {
	locksize.Round

	took time.Duration
}

// endRound records that the member has locked new records of the partition. mu is held.
func (p *sharePartition) endRound(got *decodedPartition, now time.Time) round {
	r := round{p.crowd.Note(got.first, got.end), now.Sub(p.lockedAt)}
	p.lockedAt = now
	return r
}

// nearlyFills reports whether some records reach a fetch's limit, toward which transaction markers count too.
func nearlyFills(records, limit int) bool { return 4*int64(records) >= 3*int64(limit) }

func largestBatch(raw []byte) (records int) {
	batches, _ := splitBatches(raw)
	for _, b := range batches {
		records = max(records, b.fewestRecords())
	}
	return records
}

// noteRounds takes the rounds that a response has ended. isFull means that the response has nearly reached its limit.
func (s *supply) noteRounds(rounds []round, isFull bool, now time.Time) {
	for i, r := range rounds {
		if i == 0 || r.Share() > s.round.Share() {
			s.round = r.Round
		}
		if r.MayFillWindow(r.took) {
			s.largeAt = now
		}
		if r.ShowsCrowd(r.took, isFull) {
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
	most := pr.pace.mostPerFetch()
	brokers := locksize.Brokers{Count: len(pr.nodes), Most: most, Sizes: pr.pace.sizes}
	for _, other := range pr.nodes {
		if other != n && other.supply.isIdle {
			brokers.Idle++
		}
	}
	size := max(limit.PerBroker(brokers, n.supply.round), pr.pace.requested())
	doublings := min(n.supply.refetches/refetchesPerDoubling, 31)
	records = int32(min(int64(most), int64(size)<<doublings))
	if pr.cfg.hasMaxRecords {
		return records, size >= most && !pr.cfg.prefersStrict
	}
	return records, limit.AllowsWholeBatches(brokers, n.supply.round, n.supply.batch)
}

// leastPartitionBytes is the size of a batch that brokers accept by default.
const leastPartitionBytes = 1 << 20

// fetchBytes returns a byte limit with room for that many records from any one partition, since a broker divides the
// limit evenly. A broker reads every batch header within the limit before it locks any record, so 50 MiB would cost it
// thousands of reads during a backlog. mu is held.
func (n *node) fetchBytes(records int32) int32 {
	cfg := &n.proto.cfg
	perPartition := max(leastPartitionBytes, n.proto.pace.sizes.Of(int(records)), int64(cfg.minBytes))
	perPartition = min(perPartition, int64(cfg.maxBytes))
	return int32(min(int64(cfg.maxBytes), perPartition*int64(max(1, len(n.partitions)))))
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
