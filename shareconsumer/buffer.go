package shareconsumer

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// recordBuffer is the fetched records that no Poll has returned, in the order in which Poll
// returns them.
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

// returnedFirst puts the records of aborted transactions before the others, since their
// locks end earlier. They are sorted, because one partition's may come from several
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

// sortPartitions orders the records of each partition by offset, within the places that the
// partition has in the buffer.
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

// releaseUnwanted releases the buffered records of topics that are not wanted any more.
// c.mu is held.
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

// unbuffer takes records out of the buffer without returning them. c.mu is held.
func (c *Consumer) unbuffer(which func(*lockedRecord) bool) {
	kept := c.buffer.recs[:0]
	for _, r := range c.buffer.recs[c.buffer.head:] {
		if which(r) {
			r.from.partition.node.buffered--
			c.unbuffered = append(c.unbuffered, r.record)
			continue
		}
		kept = append(kept, r)
	}
	clear(c.buffer.recs[len(kept):])
	c.buffer.recs, c.buffer.head = kept, 0
}
