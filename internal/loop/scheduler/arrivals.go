package scheduler

import "slices"

// arrivals keeps the records that a consumer group has fetched, and that its buffer has no room for yet.
//
// The source fetches from a broker again only when its last response has been taken. So a member that rations takes
// all of it. Arrivals are the memory that the source would hold otherwise, and so do not count toward MaxBytes.
// [admission] limits them.
type arrivals[R comparable] struct {
	bytes      int64
	partitions []*partition[R] // those that have arrivals, or have just had some
	changes    uint64
}

// arrived is a partition's side of arrivals.
type arrived[R comparable] struct {
	arrivals     []arrival[R]
	arrivedBytes int64
	isVisited    bool // it is in arrivals.partitions
}

type arrival[R comparable] struct {
	Batch[R]

	isDetached bool
}

func sizeOf[R comparable](recs []Record[R]) (bytes int64) {
	for i := range recs {
		bytes += int64(recs[i].Size)
	}
	return bytes
}

func (a *arrivals[R]) hasAny() bool { return len(a.partitions) > 0 }

func (a *arrivals[R]) add(p *partition[R], b Batch[R]) {
	p.arrivals = append(p.arrivals, arrival[R]{Batch: b})
	a.count(p, sizeOf(b.Records))
}

func (a *arrivals[R]) count(p *partition[R], bytes int64) {
	p.arrivedBytes += bytes
	a.bytes += bytes
	a.changes++
	if !p.isVisited && len(p.arrivals) > 0 {
		p.isVisited, a.partitions = true, append(a.partitions, p)
	}
}

// visit calls f for each partition that has arrivals.
func (a *arrivals[R]) visit(f func(*partition[R])) {
	a.partitions = slices.DeleteFunc(a.partitions, func(p *partition[R]) bool {
		if len(p.arrivals) > 0 {
			f(p)
		}
		p.isVisited = len(p.arrivals) > 0
		return !p.isVisited
	})
}

// take removes p's first arrival, or as much of it as reaches a size.
func (a *arrivals[R]) take(p *partition[R], bytes int64) Batch[R] {
	b, n, size := p.arrivals[0].Batch, 0, int64(0)
	for ; n < len(b.Records) && (n == 0 || size < bytes); n++ {
		size += int64(b.Records[n].Size)
	}
	if n < len(b.Records) {
		p.arrivals[0].Records, b.Records, b.Next = b.Records[n:], b.Records[:n], b.Records[n-1].after()
	} else {
		p.arrivals[0], p.arrivals = arrival[R]{}, p.arrivals[1:]
	}
	a.count(p, -size)
	return b
}

// handBack makes the records at the end of p's buffer arrivals again.
func (a *arrivals[R]) handBack(p *partition[R], first *Record[R]) {
	var bytes int64
	var back []arrival[R]
	for r := first; r != nil; r = r.next {
		n := len(back) - 1
		if n < 0 || len(back[n].Records) == detachedTogether || r.Offset < back[n].Next.Offset { // a truncation shows only between batches
			back, n = append(back, arrival[R]{}), n+1
		}
		back[n].Records = append(back[n].Records, Record[R]{Value: r.Value, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Size: r.Size, cause: r.cause})
		back[n].Next, bytes = r.after(), bytes+int64(r.Size)
	}
	back[len(back)-1].Next = p.next
	p.arrivals = append(back, p.arrivals...)
	a.count(p, bytes)
}

// drop discards p's arrivals, and returns where the source must continue: after the records in the buffer, unless an
// arrival precedes that position because the log was truncated.
func (a *arrivals[R]) drop(p *partition[R]) Position {
	to := p.next
	for _, b := range p.arrivals {
		if len(b.Records) > 0 && (to.Offset < 0 || b.Records[0].Offset < to.Offset) {
			to = Position{b.Records[0].Offset, -1}
		}
		clear(b.Records) // those in the buffer keep the array alive
	}
	p.arrivals = nil
	a.count(p, -p.arrivedBytes)
	return to
}

func (a *arrivals[R]) forget(p *partition[R]) {
	if a.drop(p); p.isVisited {
		a.partitions = without(a.partitions, p)
	}
}

// firstArrival returns the first record that waits outside the buffer, or nil.
func (p *arrived[R]) firstArrival() *Record[R] {
	for _, a := range p.arrivals {
		if len(a.Records) > 0 {
			return &a.Records[0]
		}
	}
	return nil
}
