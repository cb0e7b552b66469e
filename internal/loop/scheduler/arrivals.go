package scheduler

import (
	"cmp"
	"slices"
)

// arrivals keeps the records that a consumer group has fetched, and that its buffer has no room for yet.
//
// The source fetches from a broker again only when its last response has been taken. So a member that rations takes
// all of it. Arrivals are the memory that the source would hold otherwise, and so do not count toward MaxBytes.
// [admission] limits them.
type arrivals[R comparable] struct {
	bytes      int64           // the size of all partitions' arrivals
	partitions []*partition[R] // the partitions that have arrivals, or have had some since the last visit
	version    uint64          // grows whenever arrivals are added or taken
}

// partitionArrivals holds the [arrivals] of one partition.
type partitionArrivals[R comparable] struct {
	batches   []arrival[R] // oldest first
	bytes     int64
	isTracked bool // the partition is in arrivals.partitions
}

// arrival is a batch that waits outside the buffer.
type arrival[R comparable] struct {
	Batch[R]

	isDetached bool // its records have been copied out of their fetch response
}

func sizeOf[R comparable](recs []Record[R]) (bytes int64) {
	for i := range recs {
		bytes += int64(recs[i].Size)
	}
	return bytes
}

func (a *arrivals[R]) hasAny() bool { return len(a.partitions) > 0 }

func (a *arrivals[R]) add(p *partition[R], b Batch[R]) {
	p.arrivals.batches = append(p.arrivals.batches, arrival[R]{Batch: b})
	a.count(p, sizeOf(b.Records))
}

// count updates the totals after p's arrivals have grown by some bytes, or shrunk if that is negative.
func (a *arrivals[R]) count(p *partition[R], bytes int64) {
	p.arrivals.bytes += bytes
	a.bytes += bytes
	a.version++
	if !p.arrivals.isTracked && len(p.arrivals.batches) > 0 {
		p.arrivals.isTracked = true
		a.partitions = append(a.partitions, p)
	}
}

// visit calls f for each partition that has arrivals, and stops tracking those that have none afterward.
func (a *arrivals[R]) visit(f func(*partition[R])) {
	a.partitions = slices.DeleteFunc(a.partitions, func(p *partition[R]) bool {
		if len(p.arrivals.batches) > 0 {
			f(p)
		}
		p.arrivals.isTracked = len(p.arrivals.batches) > 0
		return !p.arrivals.isTracked
	})
}

// largest returns the partition whose arrivals take the most bytes. There must be one.
func (a *arrivals[R]) largest() *partition[R] {
	return slices.MaxFunc(a.partitions, func(p, q *partition[R]) int { return cmp.Compare(p.arrivals.bytes, q.arrivals.bytes) })
}

// take removes and returns p's first arrival, or as many of its records as reach a size. That is at least one record.
func (a *arrivals[R]) take(p *partition[R], bytes int64) Batch[R] {
	b := p.arrivals.batches[0].Batch
	var n int
	var size int64
	for n < len(b.Records) && (n == 0 || size < bytes) {
		size += int64(b.Records[n].Size)
		n++
	}
	if n < len(b.Records) {
		p.arrivals.batches[0].Records = b.Records[n:]
		b.Records = b.Records[:n]
		b.Next = b.Records[n-1].after()
	} else {
		p.arrivals.batches[0] = arrival[R]{}
		p.arrivals.batches = p.arrivals.batches[1:]
	}
	a.count(p, -size)
	return b
}

// handBack copies the records from first to the end of p's buffer to the front of its arrivals.
func (a *arrivals[R]) handBack(p *partition[R], first *Record[R]) {
	var bytes int64
	var batches []arrival[R]
	for r := first; r != nil; r = r.next {
		if len(batches) == 0 || !batches[len(batches)-1].canAppend(r) {
			batches = append(batches, arrival[R]{})
		}
		last := &batches[len(batches)-1]
		last.Records = append(last.Records, Record[R]{Value: r.Value, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Size: r.Size, cause: r.cause})
		last.Next = r.after()
		bytes += int64(r.Size)
	}
	batches[len(batches)-1].Next = p.next
	p.arrivals.batches = append(batches, p.arrivals.batches...)
	a.count(p, bytes)
}

// canAppend reports whether handBack may add r to the batch.
func (b *arrival[R]) canAppend(r *Record[R]) bool {
	isFull := len(b.Records) == detachedTogether
	followsTruncation := r.Offset < b.Next.Offset // a truncation shows only between batches
	return !isFull && !followsTruncation
}

// drop discards p's arrivals, and returns where the source must continue: after the records in the buffer, unless an
// arrival precedes that position because the log was truncated.
func (a *arrivals[R]) drop(p *partition[R]) Position {
	to := p.next
	for _, b := range p.arrivals.batches {
		if len(b.Records) == 0 {
			continue
		}
		if first := b.Records[0].Offset; to.Offset < 0 || first < to.Offset {
			to = Position{first, -1}
		}
		clear(b.Records) // records in the buffer keep the array alive
	}
	p.arrivals.batches = nil
	a.count(p, -p.arrivals.bytes)
	return to
}

func (a *arrivals[R]) forget(p *partition[R]) {
	a.drop(p)
	if p.arrivals.isTracked {
		a.partitions = without(a.partitions, p)
	}
}

// firstRecord returns the first record that waits outside the buffer, or nil.
func (a *partitionArrivals[R]) firstRecord() *Record[R] {
	for _, b := range a.batches {
		if len(b.Records) > 0 {
			return &b.Records[0]
		}
	}
	return nil
}

// detach copies the records out of their fetch responses, unless it has done so before. It returns how many bytes it has
// copied.
func (a *partitionArrivals[R]) detach(cfg *Config[R]) (bytes int64) {
	for i := range a.batches {
		b := &a.batches[i]
		if b.isDetached || len(b.Records) == 0 {
			continue
		}
		detachFetched(cfg, b.Records)
		b.isDetached = true
		bytes += sizeOf(b.Records)
	}
	return bytes
}
