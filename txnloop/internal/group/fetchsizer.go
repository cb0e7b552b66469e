package group

import (
	"maps"
	"math"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/recordsize"
)

// fetchSizer sets kgo's fetch limits, which count compressed bytes, from how much memory the responses may decode to. It
// only ever lowers the application's limits.
//
// kgo holds one response of each broker. Together they get a quarter of the buffer's size. A smaller response has fewer
// partitions, and the order of the partitions rotates between responses. The parts shrink only if the scheduler asks for that.
//
// No limit can stall a partition, because a broker returns the first batch of a response whatever its size.
type fetchSizer struct {
	heldBytes int64 // what the responses of all brokers may decode to

	mu        sync.Mutex
	client    *kgo.Client // nil until control
	most      fetchLimits // the application's limits
	minBytes  int64       // the application's kgo.FetchMinBytes; a broker would delay each smaller response
	wanted    fetchLimits // the limits that memory allows
	limits    fetchLimits // the lower of most and wanted, as last given to the client
	partLimit scheduler.PartLimit
	isDoubled bool // the responses may take twice heldBytes, which saves a fast member round trips and garbage collections
	meter     shapeMeter
	overhead  int                 // the memory of a recent record besides its bytes
	brokers   map[int32]time.Time // when each broker last responded, within sizingPeriod
	busy      map[int32]time.Time // when each broker last had a large response, within sizingPeriod
	full      map[int32]time.Time // like brokers, but only those whose last response was full
}

// fetchLimits are the values of kgo.FetchMaxBytes and kgo.FetchMaxPartitionBytes.
type fetchLimits struct{ response, part int64 }

const (
	// untestedExpansion is assumed for the first fetch, and for a burst after a quiet time.
	untestedExpansion = 32
	// minBatchesPerPart keeps parts from wasting traffic. A broker fills a part up to its limit, even if that cuts
	// through a batch, and the next part has that batch again.
	minBatchesPerPart = 8
	// batchHeaderBytes is what kgo.FetchBatchMetrics leaves out of a batch.
	batchHeaderBytes = 61
)

func newFetchSizer(maxBufferedBytes int64) *fetchSizer {
	heldBytes := maxBufferedBytes / 4
	return &fetchSizer{
		heldBytes: heldBytes,
		meter:     shapeMeter{heldBytes: heldBytes},
		overhead:  recordsize.Overhead(0),
		brokers:   make(map[int32]time.Time),
		busy:      make(map[int32]time.Time),
		full:      make(map[int32]time.Time),
	}
}

// control takes over the limits of a client that has not fetched yet. minBytes is its kgo.FetchMinBytes.
func (s *fetchSizer) control(client *kgo.Client, minBytes int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client = client
	s.minBytes = int64(minBytes)
	s.resize()
}

// follow applies what the scheduler asks for.
func (s *fetchSizer) follow(f scheduler.Fetch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.partLimit = f.Parts
	s.isDoubled = f.AllowsLargeResponses
	s.resize()
}

// noteResponse records that a broker is fetched from, whether it is busy, and whether its response was full.
func (s *fetchSizer) noteResponse(node int32, wireBytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	isOld := func(_ int32, at time.Time) bool { return now.Sub(at) >= sizingPeriod }
	maps.DeleteFunc(s.brokers, isOld)
	maps.DeleteFunc(s.busy, isOld)
	maps.DeleteFunc(s.full, isOld)
	s.brokers[node] = now
	// Half is enough, because the limit may have doubled since the request, and a broker may leave out a batch that does not fit.
	isFull := wireBytes >= s.limits.response/2
	if isFull {
		s.full[node] = now
	} else {
		delete(s.full, node)
	}
	if wireBytes >= s.wireBudget()/int64(len(s.brokers))/2 {
		s.busy[node] = now
	}
	s.resize()
}

// hasFullResponse reports whether the last response of any broker may have had no room for some partitions.
func (s *fetchSizer) hasFullResponse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.full) > 0
}

func (s *fetchSizer) noteBatch(batch kgo.FetchBatchMetrics) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wireBytes := batchHeaderBytes + int64(batch.CompressedBytes)
	decodedBytes := int64(batch.UncompressedBytes) + int64(batch.NumRecords)*int64(s.overhead)
	isSampleComplete := s.meter.add(wireBytes, decodedBytes)
	if isSampleComplete {
		s.resize()
	}
}

// noteOverhead learns from a poll how many headers records have, which noteBatch cannot see.
func (s *fetchSizer) noteOverhead(polled []scheduler.Batch[*kgo.Record]) {
	if len(polled) == 0 || len(polled[0].Records) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.overhead = recordsize.Overhead(len(polled[0].Records[0].Value.Headers))
}

// expectedPart returns about how much memory the next part of a backlog decodes to.
func (s *fetchSizer) expectedPart() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	shape := s.meter.shape()
	part := min(s.heldBytes/s.sharingBrokers(), int64(float64(min(s.limits.part, s.most.response))*shape.expansion))
	return max(part, shape.decodedBatchBytes)
}

// sharingBrokers returns among how many brokers heldBytes is divided. Those with small responses count less, or one busy
// partition in a large cluster would get a tiny limit. If they all get a burst at the same moment, their responses take three
// times as much, which a member without a backlog has room for. s.mu is held.
func (s *fetchSizer) sharingBrokers() int64 {
	oneThird := (len(s.brokers) + 2) / 3
	return int64(max(1, len(s.busy), oneThird))
}

// wireBudget returns how many bytes the responses of all brokers may have. s.mu is held.
func (s *fetchSizer) wireBudget() int64 {
	expansion := s.meter.shape().expansion
	if !s.meter.isRecent() {
		expansion = max(expansion, untestedExpansion)
	}
	return int64(float64(s.heldBytes) / expansion)
}

// resize passes new limits to the client, if those that memory allows have changed. s.mu is held.
func (s *fetchSizer) resize() {
	shape := s.meter.shape()
	response := s.wireBudget() / s.sharingBrokers()
	if s.isDoubled && s.meter.isRecent() {
		response *= 2
	}
	if response > shape.batchBytes {
		batches := (response + shape.batchBytes - 1) / shape.batchBytes
		response = batches * shape.batchBytes // so that it cuts through no batch, if all are of one size
	}
	wanted := fetchLimits{response: max(1, s.minBytes, response), part: max(s.minBytes, s.wantedPart(shape))}
	if wanted == s.wanted {
		return
	}
	s.wanted = wanted
	s.adoptApplicationLimits()
	s.limits = fetchLimits{response: min(s.most.response, wanted.response), part: min(s.most.part, wanted.part)}
	s.client.UpdateFetchMaxBytes(int32(s.limits.response), int32(s.limits.part))
}

// adoptApplicationLimits takes limits that the sizer has not set for the application's. Callbacks and hooks get the client,
// and may call its UpdateFetchMaxBytes. s.mu is held.
func (s *fetchSizer) adoptApplicationLimits() {
	current := readFetchLimits(kgocompat.NewReader(s.client)) // Config.ReadOpts has checked that this succeeds
	if current.response != s.limits.response {
		s.most.response = current.response
	}
	if current.part != s.limits.part {
		s.most.part = current.part
	}
}

// wantedPart converts the scheduler's limit to whole batches. It allows at least one, because otherwise only the first
// partition of each response would get records. s.mu is held.
func (s *fetchSizer) wantedPart(shape shape) int64 {
	if s.partLimit.Bytes == 0 {
		return math.MaxInt32
	}
	batches := int64(float64(s.partLimit.Bytes)/shape.expansion) / shape.batchBytes
	if !s.partLimit.IsStrict {
		batches = max(batches, minBatchesPerPart)
	}
	return max(1, batches) * shape.batchBytes
}
