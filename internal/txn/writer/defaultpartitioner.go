package writer

import (
	"math/rand/v2"

	"github.com/twmb/franz-go/pkg/kgo"
)

// DefaultPartitioner returns a partitioner that behaves like kgo's default (KIP-794).
// kgo's holds 5 KB of random number state per topic, more than the rest of an idle
// session.
func DefaultPartitioner() kgo.Partitioner { return defaultPartitioner{} }

type defaultPartitioner struct{}

func (defaultPartitioner) ForTopic(string) kgo.TopicPartitioner { return new(stickyBytes) }

// bytesPerChoice is how many bytes go to one partition before the next is chosen.
const bytesPerChoice = 64 << 10

// byKey hashes keys as Kafka does. All producers share it, since it changes its state only
// for records without a key.
var byKey = kgo.StickyKeyPartitioner(nil).ForTopic("")

// stickyBytes sends records without a key to the same partition for bytesPerChoice.
type stickyBytes struct {
	partition int
	bytesLeft int
}

func (*stickyBytes) RequiresConsistency(r *kgo.Record) bool { return r.Key != nil }

// Partition handles records with a key.
func (*stickyBytes) Partition(r *kgo.Record, n int) int { return byKey.Partition(r, n) }

func (s *stickyBytes) PartitionByBackup(r *kgo.Record, n int, backup kgo.TopicBackupIter) int {
	if r.Key != nil {
		return s.Partition(r, n)
	}
	const overhead = 7 // approximate encoding overhead of a record
	size := int(userSize(r)) + overhead
	if size >= s.bytesLeft || s.partition >= n {
		s.partition = preferIdle(backup)
		s.bytesLeft = bytesPerChoice
	}
	s.bytesLeft -= size
	return s.partition
}

// preferIdle picks a random partition, weighted toward those with fewer buffered records.
func preferIdle(backup kgo.TopicBackupIter) (chosen int) {
	total := 0.0
	for backup.Rem() > 0 {
		partition, waiting := backup.Next()
		weight := 1 / float64(1+waiting)
		total += weight
		if rand.Float64()*total < weight {
			chosen = partition
		}
	}
	return chosen
}
