package state

import (
	"cmp"
	"encoding/binary"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// entry is a record's timestamp, partition, key and value in one allocation, which a map's key shares. A struct would
// double the size of the map's slots, of which more than half can be empty.
type entry string

// The header of an entry.
const (
	partitionAt  = 8  // after the timestamp in milliseconds
	keyLengthAt  = 12 // doubled, plus 1 for a tombstone
	headerLength = 16
)

func newEntry(r *kgo.Record) entry {
	keyLength := uint32(2 * len(r.Key))
	if r.Value == nil {
		keyLength++
	}
	var header [headerLength]byte
	binary.BigEndian.PutUint64(header[:], uint64(r.Timestamp.UnixMilli()))
	binary.BigEndian.PutUint32(header[partitionAt:], uint32(r.Partition))
	binary.BigEndian.PutUint32(header[keyLengthAt:], keyLength)
	var b strings.Builder
	b.Grow(headerLength + len(r.Key) + len(r.Value))
	b.Write(header[:])
	b.Write(r.Key)
	b.Write(r.Value)
	return entry(b.String())
}

func (e entry) uint32At(i int) uint32 { return binary.BigEndian.Uint32([]byte(e[i : i+4])) }

func (e entry) millis() int64     { return int64(binary.BigEndian.Uint64([]byte(e[:partitionAt]))) }
func (e entry) partition() uint32 { return e.uint32At(partitionAt) }
func (e entry) isTombstone() bool { return e.uint32At(keyLengthAt)%2 == 1 }
func (e entry) valueAt() int      { return headerLength + int(e.uint32At(keyLengthAt)/2) }
func (e entry) key() string       { return string(e[headerLength:e.valueAt()]) }
func (e entry) value() string     { return string(e[e.valueAt():]) }

// compare orders the entries of different partitions, with the one that counts last.
func (e entry) compare(other entry) int {
	return cmp.Or(cmp.Compare(e.millis(), other.millis()), cmp.Compare(e.partition(), other.partition()))
}
