package dlq

import (
	"context"
	"crypto/sha256"
	"hash/crc32"
	"hash/fnv"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/query"
	"github.com/ktxn/ktxn/internal/transport"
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
		h.Write(key)
		return h.Sum32()
	}),
}

// Growth says whether a topic has gained partitions since some records were written.
type Growth int

const (
	// NotGrown includes a partitioner that is not recognized.
	NotGrown Growth = iota
	// MaybeGrown means that the keys are too few to rule out a custom partitioner.
	MaybeGrown
	// Grown means that PartitionOf now puts some of the keys elsewhere.
	Grown
	// GrownWithOtherHash means that keys have moved, but not to where PartitionOf puts them.
	GrownWithOtherHash
)

// Placement infers Growth from where keys are, since Kafka does not record how many partitions a topic
// had. A topic has grown if a well-known hash explains every key, but needs fewer partitions for some.
type Placement struct {
	partitions int
	seen       map[digest]bool
	// Whether a hasher has misplaced a key with today's partitions, and with any number up to that.
	missesNow, missesEver [len(hashers)]bool
	// The probabilities that an unrelated hasher would have had no such miss.
	luckNow, luckEver float64
}

// NewPlacement returns an empty Placement for a topic with that many partitions.
func NewPlacement(partitions int) *Placement {
	return &Placement{partitions: partitions, seen: make(map[digest]bool), luckNow: 1, luckEver: 1}
}

// Add notes that a key was written to a partition, and reports whether there is room for more keys.
func (p *Placement) Add(key []byte, partition int32) bool {
	const maxKeys = 1000
	at, n := int(partition), p.partitions
	if key == nil || at < 0 || at >= n {
		return true
	}
	for i, hash := range hashers {
		count := n
		for count > at && hash(key, count) != at {
			count--
		}
		p.missesNow[i] = p.missesNow[i] || count < n
		p.missesEver[i] = p.missesEver[i] || count == at
	}
	if sum := sha256.Sum256(key); !p.seen[sum] {
		p.seen[sum] = true
		p.luckNow /= float64(n)
		p.luckEver *= 1 - float64(at)/float64(n) // a random hash misses for all counts with probability at/n
	}
	return len(p.seen) < maxKeys
}

// AddRecent adds the newest keys of a topic's last partitions, which say most. It is best effort, since a
// replay does not need the READ ACL there.
func (p *Placement) AddRecent(ctx context.Context, tc *transport.Client, topic string) {
	const partitions, offsets = 8, 50
	s, err := query.TakeSnapshot(ctx, tc, topic)
	if err != nil {
		return
	}
	for i := max(0, len(s.Partitions)-partitions); err == nil && i < len(s.Partitions); i++ {
		from := max(s.Partitions[i].Start, s.Partitions[i].End-offsets)
		err = s.Read(ctx, int32(i), from, func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				p.Add(r.Key, r.Partition)
			}
			return nil
		})
	}
}

// Growth returns what the keys so far show.
func (p *Placement) Growth() Growth {
	const unlikely = 0.001
	for i := range hashers {
		if !p.missesNow[i] && (i == 0 || p.luckNow < unlikely) {
			return NotGrown
		}
	}
	for i := range hashers {
		switch {
		case p.missesEver[i] || !p.missesNow[i]:
		case p.luckEver >= unlikely:
			return MaybeGrown
		case i == 0:
			return Grown
		default:
			return GrownWithOtherHash
		}
	}
	return NotGrown
}
