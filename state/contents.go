package state

import (
	"cmp"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
	"github.com/ktxn/ktxn/internal/kafka/query"
)

// entry is a record as a view stores it. Its tag is the record's partition.
type entry = keymap.Entry

func newEntry(r *kgo.Record) entry {
	return keymap.NewEntry(r.Key, r.Value, r.Timestamp.UnixMilli(), uint32(r.Partition))
}

// compareEntries orders a key's entries from different partitions by timestamp, and then by partition. The greatest
// entry is the one that readers see.
func compareEntries(a, b entry) int {
	return cmp.Or(cmp.Compare(a.Millis(), b.Millis()), cmp.Compare(a.Tag(), b.Tag()))
}

// contents is what a view has read of a topic. It does no I/O, and is safe for concurrent use.
//
// Timestamps can decrease within a partition, where the later offset counts. So for a key in several partitions,
// keeping only the latest timestamp would depend on the order of the fetches. contents keeps the key's last entry of
// each partition instead. For the same reason, it keeps a tombstone until every partition has been read past the time
// when it arrived.
type contents struct {
	topicID [16]byte

	mu         sync.RWMutex       // guards what follows
	positions  []int64            // the offset to read next in each partition, or query.LogStart
	epochs     []int32            // the leader epoch of the record just before each position, or -1
	latest     keymap.Map         // the entry of each key that readers see, which may be a tombstone
	superseded map[string][]entry // for a key in several partitions, its last entry in each of the others
	tombstones []entry            // the tombstones that are not forgotten yet, in the order of their arrival
	holes      int                // how often apply has found offsets without a record
	keys       int                // how many entries of latest have a value
	bytes      int64              // the total size of those entries' keys and values
}

func newContents(topicID [16]byte) *contents {
	return &contents{topicID: topicID, superseded: make(map[string][]entry)}
}

// get returns a key's entry, and whether that has a value. A nil key has none, unlike an empty one.
func (c *contents) get(key []byte) (_ entry, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	e := c.latest.Get(string(key))
	return e, key != nil && e.HasValue()
}

// all returns a snapshot of the entries that have a value.
func (c *contents) all() []entry {
	c.mu.RLock()
	defer c.mu.RUnlock()
	all := make([]entry, 0, c.keys)
	for e := range c.latest.All() {
		if e.HasValue() {
			all = append(all, e)
		}
	}
	return all
}

func (c *contents) size() (keys int, bytes int64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.keys, c.bytes
}

func (c *contents) currentPositions() []int64 {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Clone(c.positions)
}

// consumerOffsets returns where to continue the partitions that have been read. With an epoch, kgo notices if an
// unclean election truncates the log, even if that grows again.
func (c *contents) consumerOffsets() map[int32]kgo.Offset {
	c.mu.RLock()
	defer c.mu.RUnlock()
	offsets := make(map[int32]kgo.Offset)
	for partition, position := range c.positions {
		if position != query.LogStart {
			offsets[int32(partition)] = kgo.NewOffset().At(position).WithEpoch(c.epochs[partition])
		}
	}
	return offsets
}

// grow adds unread partitions until there are as many as given.
func (c *contents) grow(partitions int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.positions) < partitions {
		c.positions = append(c.positions, query.LogStart)
		c.epochs = append(c.epochs, -1)
	}
}

// apply stores fetched records of a partition, and moves its position to next. The fetch must have begun at or before
// the position. The loader's fetches and the follower's can overlap, so apply skips the records that it has seen.
func (c *contents) apply(partition int32, records []*kgo.Record, next int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if next <= c.positions[partition] {
		return
	}
	c.epochs[partition] = -1
	from := max(0, c.positions[partition])
	absent := next - from // after the loop, how many of the new offsets have no record
	for _, r := range records {
		if r.Offset < from {
			continue
		}
		absent--
		if r.Offset == next-1 {
			c.epochs[partition] = r.LeaderEpoch
		}
		if r.Key != nil && !r.Attrs.IsControl() {
			c.put(newEntry(r))
		}
	}
	if absent > 0 {
		c.holes++
	}
	c.positions[partition] = next
}

// countHoles returns a number that grows whenever the view passes offsets without a record. Compaction leaves those, and
// so do aborted transactions.
func (c *contents) countHoles() int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.holes
}

// put stores the newest record of a key in one partition. The caller holds c.mu.
func (c *contents) put(e entry) {
	if !e.HasValue() {
		c.tombstones = append(c.tombstones, e)
	}
	key := e.Key()
	if old := c.latest.Get(key); old != "" {
		c.count(old, -1)
		isInSeveralPartitions := old.Tag() != e.Tag() || len(c.superseded[key]) > 0
		if isInSeveralPartitions {
			e = c.mergePartitions(old, e)
		}
	}
	c.latest.Put(e)
	c.count(e, 1)
}

// mergePartitions returns the entry that readers see of a key that is in several partitions, and stores the others in
// c.superseded. visible is the entry that they have seen so far, and arrived replaces the entry of its own partition.
func (c *contents) mergePartitions(visible, arrived entry) entry {
	key := arrived.Key()
	entries := c.superseded[key]
	entries = append(entries, visible)
	entries = slices.DeleteFunc(entries, func(e entry) bool { return e.Tag() == arrived.Tag() })
	entries = append(entries, arrived)
	slices.SortFunc(entries, compareEntries)
	last := len(entries) - 1
	c.superseded[key] = entries[:last]
	return entries[last]
}

// count adds an entry to c.keys and c.bytes if sign is 1, and subtracts it if sign is -1. Tombstones do not count.
func (c *contents) count(e entry, sign int) {
	if e.HasValue() {
		c.keys += sign
		c.bytes += int64(sign * e.Size())
	}
}

func (c *contents) countTombstones() int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return len(c.tombstones)
}

// forgetTombstones frees the n oldest tombstones, except for those that hide an entry of another partition.
func (c *contents) forgetTombstones(n int) {
	if n == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.tombstones[:n] {
		if key := e.Key(); c.latest.Get(key) == e && len(c.superseded[key]) == 0 {
			c.latest.Delete(key)
		}
	}
	c.tombstones = slices.Clone(c.tombstones[n:])
}
