package dlq

import (
	"context"
	"crypto/sha256"
	"hash/crc32"
	"hash/fnv"
	"math"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// PartitionOf returns the partition that Java, franz-go and ktxn choose for a key, which must not be nil.
func PartitionOf(key []byte, partitions int) int32 { return int32(murmur2(key, partitions)) }

// keyPartitioner has no state for records with a key.
var keyPartitioner = kgo.StickyKeyPartitioner(nil).ForTopic("")

func murmur2(key []byte, partitions int) int {
	return keyPartitioner.Partition(&kgo.Record{Key: key}, partitions)
}

// hashers are the defaults of Java, librdkafka and Sarama.
var hashers = [...]kgo.PartitionerHasher{
	murmur2,
	func(key []byte, partitions int) int { return int(crc32.ChecksumIEEE(key) % uint32(partitions)) },
	kgo.SaramaCompatHasher(func(key []byte) uint32 {
		h := fnv.New32a()
		_, _ = h.Write(key)
		return h.Sum32()
	}),
}

// Growth says whether a topic has gained partitions since some records were written.
type Growth int

const (
	// NotGrown includes a partitioner that is not recognized.
	NotGrown Growth = iota
	// MaybeGrown means that a custom partitioner, or a writer that chooses partitions, is not ruled out.
	MaybeGrown
	// Grown means that PartitionOf now puts some of the keys elsewhere.
	Grown
	// GrownWithOtherHash means that keys have moved, but not to where PartitionOf puts them.
	GrownWithOtherHash
)

// Placement infers Growth from where keys are, since Kafka does not record how many partitions a topic
// had. A topic has grown if a well-known hash explains every key, but needs fewer partitions for some, which
// are older than the records of the last partition.
type Placement struct {
	partitions int
	seen       map[placedKey]bool
	fits       [len(hashers)]fit
	lastSince  int64 // the oldest timestamp in the last partition
	// The probabilities that an unrelated hasher explains every key with today's partitions, and with any
	// number up to that.
	luckNow, luckEver float64
}

type placedKey struct {
	key       digest
	partition int32
}

// fit counts the keys that are not where a hasher puts them today.
type fit struct {
	moved      int   // the number of keys that the hasher would put where they are with fewer partitions
	movedSince int64 // the oldest timestamp of the moved keys
	strays     int   // the number of keys that no partition count explains
}

// NewPlacement returns an empty Placement for a topic with that many partitions.
func NewPlacement(partitions int) *Placement {
	return &Placement{partitions: partitions, seen: make(map[placedKey]bool), lastSince: math.MaxInt64, luckNow: 1, luckEver: 1}
}

// Add notes that a key was written to a partition at some time.
func (p *Placement) Add(key []byte, partition int32, millis int64) {
	at := int(partition)
	n := p.partitions
	placed := placedKey{sha256.Sum256(key), partition}
	if at == n-1 {
		p.lastSince = min(p.lastSince, millis)
	}
	if key == nil || at < 0 || at >= n || p.seen[placed] {
		return
	}
	p.seen[placed] = true
	p.luckNow /= float64(n)
	p.luckEver *= 1 - float64(at)/float64(n) // a random hash misses for all counts with probability at/n
	for i, hash := range hashers {
		// Find the highest partition count with which this hasher puts the key where it is.
		count := n
		for count > at && hash(key, count) != at {
			count--
		}
		switch f := &p.fits[i]; {
		case count == at:
			f.strays++
		case count < n:
			f.moved++
			if f.moved == 1 || millis < f.movedSince {
				f.movedSince = millis
			}
		}
	}
}

// AddSample adds the oldest records of a topic's last partitions, which say most. It is best effort, since a
// replay does not need the READ ACL there.
func (p *Placement) AddSample(ctx context.Context, tc *transport.Client, topic string) {
	const partitions, offsets = 8, 50
	s, err := query.TakeSnapshot(ctx, tc, topic)
	if err != nil {
		return
	}
	for i := max(0, len(s.Partitions)-partitions); err == nil && i < len(s.Partitions); i++ {
		sampled := &s.Partitions[i]
		sampled.End = min(sampled.End, sampled.Start+offsets)
		err = s.Read(ctx, int32(i), sampled.Start, func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				p.Add(r.Key, r.Partition, r.Timestamp.UnixMilli())
			}
			return nil
		})
	}
}

// Growth returns what the keys so far show. It looks for keys whose partition fits only a smaller partition count.
//
//   - If there are enough such keys to rule out a coincidence, the topic has grown, and the replay stops.
//   - If the keys could be a coincidence, the result is MaybeGrown, and the replay only warns.
//   - The result is also MaybeGrown if the topic's last partition has records older than the misplaced ones. All
//     partitions existed at that time, so a writer must have chosen the partition itself.
func (p *Placement) Growth() Growth {
	const unlikely = 0.001
	const movedPerStray = 10 // so that a record from another client does not hide the growth
	for i, f := range p.fits {
		explainsEveryKey := f.moved+f.strays == 0
		isJavaDefault := i == 0
		if explainsEveryKey && (isJavaDefault || p.luckNow < unlikely) {
			return NotGrown
		}
	}
	for i, f := range p.fits {
		switch {
		case f.moved <= movedPerStray*f.strays:
		case f.strays > 0, p.luckEver >= unlikely, p.lastSince < f.movedSince:
			return MaybeGrown
		case i == 0:
			return Grown
		default:
			return GrownWithOtherHash
		}
	}
	return NotGrown
}
