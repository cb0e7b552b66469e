package group

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/recordsize"
)

// polling is the state of a membership's polls.
type polling struct {
	interruptPoll context.CancelFunc // makes the running poll return; nil between polls
	mustRewind    bool               // the next poll must first carry out the pending rewinds
	pollSince     time.Time          // when the last poll began, or a callback last began or ended
	inCallback    bool               // an OnPartitions callback is running, during which kgo blocks polls
	skips         []skip             // the jumps that the next result of a poll must pass to the scheduler

	// lastBuffered is the assignment of the last record that kgo has buffered. It spares OnFetchRecordBuffered a
	// lookup under Source.mu for each record.
	lastBuffered atomic.Pointer[assignment]

	// Only Poll uses these.
	recordSize int64 // the average size of the records in the last poll that had any; 0 before that
	turnover   turnover
	listing    endsListing
}

// Poll returns records that are tagged with their assignment. kgo blocks rebalances only until that is
// done; the OnPartitionsRevoked callback does the waiting.
func (s *Source) Poll(ctx context.Context, f scheduler.Fetch) (scheduler.Fetched[*kgo.Record], error) {
	ms := s.awaitActive(ctx)
	if ms == nil {
		return scheduler.Fetched[*kgo.Record]{Turnover: true}, nil
	}
	pollCtx, interrupt := context.WithCancel(ms.ctx)
	defer interrupt()
	defer context.AfterFunc(ctx, interrupt)()
	defer ms.cl.AllowRebalance()
	ms.sizer.follow(f)
	ms.beginPoll(interrupt)
	if f.ListsEnds {
		ms.listEnds(pollCtx)
	}
	fetches := ms.pollUpTo(pollCtx, f)
	result, failures := ms.take(fetches)
	ms.seekOverFinished(fetches)
	ms.sizer.noteOverhead(result.Batches)

	buffered := ms.cl.BufferedFetchRecords()
	result.Ends = ms.takeEnds()
	result.HeldBytes = buffered * ms.recordSize
	result.PartBytes = ms.sizer.expectedPart()
	result.More = buffered > 0
	result.RoundTrip = ms.roundTrips.slowest()
	result.Turnover = ms.countTowardTurnover(int64(fetches.NumRecords()), buffered, result.PartBytes)
	return result, ms.handlePollFailures(pollCtx, failures)
}

// beginPoll lets other goroutines interrupt a poll, and carries out the rewinds that are due.
func (ms *membership) beginPoll(interrupt context.CancelFunc) {
	ms.mu.Lock()
	ms.interruptPoll = interrupt
	ms.pollSince = time.Now()
	mustRewind := ms.mustRewind
	ms.mustRewind = false
	if len(ms.skips) > 0 {
		interrupt() // the poll has something to return already
	}
	ms.mu.Unlock()
	if mustRewind {
		ms.rewind()
	}
}

// interrupt makes the running poll return, if there is one. Source.mu is held.
func (p *polling) interrupt() {
	if p.interruptPoll != nil {
		p.interruptPoll()
	}
}

// setInCallback records that a callback has begun or ended, so that a health check does not take the blocked poll for
// one that waits for records.
func (ms *membership) setInCallback(inCallback bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.inCallback = inCallback
	ms.pollSince = time.Now()
}

// pollUpTo polls within the limits of f. kgo can limit only the number of records, so pollUpTo converts f.Bytes with
// the average size of a record. If it knows no size yet, it first polls one record and takes the size of that.
func (ms *membership) pollUpTo(ctx context.Context, f scheduler.Fetch) kgo.Fetches {
	limit := func() int { return int(min(int64(f.Records), max(1, f.Bytes/ms.recordSize))) }
	if ms.recordSize > 0 {
		return ms.cl.PollRecords(ctx, limit())
	}
	fetches := ms.cl.PollRecords(ctx, 1)
	for r := range fetches.RecordsAll() {
		ms.recordSize = int64(recordsize.Of(r))
		if limit() > 1 {
			var noWait context.Context // nil makes kgo return what it has
			return append(fetches, ms.cl.PollRecords(noWait, limit()-1)...)
		}
	}
	return fetches
}

// take ends a poll. It returns the records without the markers, and moves the positions past them. It drops the
// records of partitions that the member does not own or that have a pending rewind.
func (ms *membership) take(fetches kgo.Fetches) (result scheduler.Fetched[*kgo.Record], failures []scheduler.Failure) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.interruptPoll = nil
	var count, bytes int64
	for _, fetch := range fetches {
		for _, topic := range fetch.Topics {
			for i := range topic.Partitions {
				f := &topic.Partitions[i]
				a := ms.owned.partitions[partitionKey{topic.Topic, f.Partition}]
				if f.Err != nil {
					failures = append(failures, ms.failureOf(topic.Topic, f, a))
				}
				if a == nil || len(f.Records) == 0 || a.rewindTo != nil {
					continue
				}
				if isOtherTopic(a.topicID, topic.TopicID) {
					ms.abandon()
					continue
				}
				failures = append(failures, ms.checkPosition(a, f)...)
				if a.rewindTo != nil { // the records do not begin where they should
					continue
				}
				for recs := range slices.Chunk(f.Records, batchSize) {
					b, size := batchOf(a, recs)
					b.End = f.LastStableOffset
					result.Batches = append(result.Batches, b)
					count += int64(len(b.Records))
					bytes += size
				}
				ms.applyPause(a)
				a.end = max(f.LastStableOffset, a.next)
				a.high = max(a.high, f.HighWatermark, a.next) // with a backlog, the fetch is older than the last health check
			}
		}
	}
	result.Batches = append(result.Batches, ms.takeSkips()...)
	if count > 0 {
		ms.recordSize = bytes / count
	}
	return result, failures
}

// isOtherTopic reports whether two topic IDs are both known and differ.
func isOtherTopic(a, b [16]byte) bool { return a != b && a != [16]byte{} && b != [16]byte{} }

// batchSize limits how much memory one record keeps alive, since those of a batch are allocated together.
const batchSize = 128

// batchOf returns polled records without the markers, and the size of those records. It moves a's position past them.
func batchOf(a *assignment, polled []*kgo.Record) (_ scheduler.Batch[*kgo.Record], size int64) {
	recs := make([]scheduler.Record[*kgo.Record], len(polled))
	n := 0
	for _, r := range polled {
		if r.Attrs.IsControl() {
			continue
		}
		rec := &recs[n]
		rec.Value = r
		rec.Offset = r.Offset
		rec.LeaderEpoch = r.LeaderEpoch
		rec.Size = recordsize.Of(r)
		size += int64(rec.Size)
		n++
	}
	last := polled[len(polled)-1]
	a.next = last.Offset + 1
	return scheduler.Batch[*kgo.Record]{
		Partition: a.id,
		Records:   recs[:n],
		Next:      scheduler.Position{Offset: a.next, LeaderEpoch: last.LeaderEpoch},
		Rewinds:   a.rewinds,
	}, size
}
