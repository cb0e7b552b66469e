package shareconsumer

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// recordBuffer queues fetched records until Poll returns them.
type recordBuffer struct {
	recs []*lockedRecord
	head int
}

func (b *recordBuffer) len() int { return len(b.recs) - b.head }

func (b *recordBuffer) push(r *lockedRecord) {
	b.recs = append(b.recs, r)
	r.from.partition.node.buffered++
}

func (b *recordBuffer) pop() *lockedRecord {
	r := b.recs[b.head]
	r.from.partition.node.buffered--
	b.recs[b.head] = nil
	if b.head++; b.head == len(b.recs) {
		b.recs, b.head = b.recs[:0], 0
	}
	return r
}

// returnedFirst moves the records of aborted transactions to the front, since their locks
// expire earlier. It sorts them because a partition's records may come from several
// transactions.
func (b *recordBuffer) returnedFirst() {
	slices.SortStableFunc(b.recs[b.head:], func(x, y *lockedRecord) int {
		switch fetchedX, fetchedY := x.returnedAt.IsZero(), y.returnedAt.IsZero(); {
		case fetchedX && fetchedY:
			return 0
		case fetchedX:
			return 1
		case fetchedY:
			return -1
		}
		p, q := x.from.partition, y.from.partition
		return cmp.Or(cmp.Compare(p.topic, q.topic), cmp.Compare(p.key.partition, q.key.partition), byOffset(x, y))
	})
}

// sortPartitions sorts each partition's records by offset, within the buffer positions that
// the partition already occupies.
func (b *recordBuffer) sortPartitions() {
	recs := b.recs[b.head:]
	sorted := make(map[partitionKey][]*lockedRecord)
	for _, r := range slices.SortedStableFunc(slices.Values(recs), byOffset) {
		key := r.from.partition.key
		sorted[key] = append(sorted[key], r)
	}
	for i, r := range recs {
		key := r.from.partition.key
		recs[i], sorted[key] = sorted[key][0], sorted[key][1:]
	}
}

// isWanted reports whether Poll returns records of a topic: it is subscribed to and not
// paused. c.mu is held.
func (c *Consumer) isWanted(topic string) bool {
	return c.subscribed[topic] && !c.paused[topic]
}

// releaseUnwanted releases the buffered records of paused and unsubscribed topics. c.mu is
// held.
func (c *Consumer) releaseUnwanted() {
	var release []*lockedRecord
	c.unbuffer(func(r *lockedRecord) bool {
		if c.isWanted(r.from.partition.topic) {
			return false
		}
		if r.stage == buffered {
			release = append(release, r)
		}
		return true
	})
	c.mark(kgo.AckRelease, release)
}

// unbuffer discards the matching records from the buffer. c.mu is held.
func (c *Consumer) unbuffer(which func(*lockedRecord) bool) {
	remaining := c.buffer.recs[:0]
	for _, r := range c.buffer.recs[c.buffer.head:] {
		if which(r) {
			r.from.partition.node.buffered--
			c.unbuffered = append(c.unbuffered, r.record)
			continue
		}
		remaining = append(remaining, r)
	}
	clear(c.buffer.recs[len(remaining):])
	c.buffer.recs, c.buffer.head = remaining, 0
}
