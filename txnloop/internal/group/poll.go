package group

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

type polling struct {
	interruptPoll context.CancelFunc // nil between polls
	mustRewind    bool               // a partition with a pending rewind has been resumed
	pollSince     time.Time
	inCallback    bool // kgo blocks polls meanwhile
	skips         []skip
	lastBuffered  atomic.Pointer[assignment] // spares OnFetchRecordBuffered a lookup

	partsPerResponse int // set with the client

	// Only Poll uses these.
	recordSize    int64 // the average of the last poll
	untilTurnover int64 // records that kgo has held since the last turnover
	listing       endsListing
}

// Poll returns records that are tagged with their assignment. kgo blocks rebalances only until that is
// done; the OnPartitionsRevoked callback does the waiting.
func (s *Source) Poll(ctx context.Context, f scheduler.Fetch) (result scheduler.Fetched[*kgo.Record], _ error) {
	var ms *membership
	if !s.await(ctx, func() bool { ms = s.active(); return ms != nil }) {
		return result, nil
	}
	pollCtx, interrupt := context.WithCancel(ms.ctx)
	defer interrupt()
	defer context.AfterFunc(ctx, interrupt)()
	defer ms.cl.AllowRebalance()
	ms.mu.Lock()
	mustRewind := ms.mustRewind
	ms.interruptPoll, ms.pollSince, ms.mustRewind = interrupt, time.Now(), false
	if len(ms.skips) > 0 {
		interrupt()
	}
	ms.mu.Unlock()
	if mustRewind {
		ms.rewind()
	}
	if f.ListsEnds {
		ms.listEnds(pollCtx)
	}
	fetches := ms.pollUpTo(pollCtx, f)
	result, failures := ms.take(fetches)
	ms.seekOverFinished(fetches)
	buffered := ms.cl.BufferedFetchRecords()
	result.Ends, result.HeldBytes, result.PartsPerResponse = ms.takeEnds(), buffered*ms.recordSize, ms.partsPerResponse
	ms.untilTurnover = min(ms.untilTurnover-int64(fetches.NumRecords()), buffered)
	if result.More, result.Turnover = buffered > 0, ms.untilTurnover <= 0; result.Turnover {
		ms.untilTurnover = buffered
	}
	var err error
	for _, f := range failures {
		if errors.Is(f.Err, kerr.UnknownTopicID) {
			ms.abandon() // kgo never fetches a recreated topic again
		}
		notice, isNotice := errors.AsType[noticeError](f.Err)
		switch {
		case f.Op != "poll":
			ms.report(f)
		case ms.isStale(pollCtx, f.Err):
		case isNotice:
			ms.reportNotice(notice.error)
		default:
			if cause := ms.tc.RetryLogin(f.Err); err == nil || member.IsPermanent(cause) {
				err = cause
			}
		}
	}
	return result, err
}

func (ms *membership) setInCallback(inCallback bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.inCallback, ms.pollSince = inCallback, time.Now()
}

// isStale reports whether the error of a poll only says that it was interrupted, or has been reported
// by OnGroupManageError.
func (ms *membership) isStale(ctx context.Context, err error) bool {
	_, isOfGroup := errors.AsType[*kgo.ErrGroupSession](err)
	return isOfGroup || member.IsCanceled(ctx, err) || ms.ctx.Err() != nil && errors.Is(err, kgo.ErrClientClosed)
}

// pollUpTo turns the limit in bytes into one in records, which is all that kgo has.
func (ms *membership) pollUpTo(ctx context.Context, f scheduler.Fetch) kgo.Fetches {
	limit := func() int { return int(min(int64(f.Records), max(1, f.Bytes/ms.recordSize))) }
	if ms.recordSize > 0 {
		return ms.cl.PollRecords(ctx, limit())
	}
	fetches := ms.cl.PollRecords(ctx, 1)
	for r := range fetches.RecordsAll() {
		if ms.recordSize = int64(member.SizeOf(r)); limit() > 1 {
			var noWait context.Context // nil makes kgo return what it has
			return append(fetches, ms.cl.PollRecords(noWait, limit()-1)...)
		}
	}
	return fetches
}

// take notes how far a poll has read, and returns its records without the markers.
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
					failures = append(failures, failureOf(topic.Topic, f, a))
				}
				if a == nil || len(f.Records) == 0 || a.rewindTo != nil {
					continue
				}
				if isOtherTopic(a.topicID, topic.TopicID) {
					ms.abandon()
					continue
				}
				if failures = append(failures, ms.checkPosition(a, f)...); a.rewindTo != nil {
					continue
				}
				for recs := range slices.Chunk(f.Records, batchSize) {
					b, size := batchOf(a, recs)
					b.End = f.LastStableOffset
					result.Batches, count, bytes = append(result.Batches, b), count+int64(len(b.Records)), bytes+size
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

func isOtherTopic(a, b [16]byte) bool { return a != b && a != [16]byte{} && b != [16]byte{} }

// batchSize limits how much memory one record keeps alive, since those of a batch are allocated together.
const batchSize = 128

func batchOf(a *assignment, polled []*kgo.Record) (_ scheduler.Batch[*kgo.Record], size int64) {
	recs := make([]scheduler.Record[*kgo.Record], len(polled))
	n := 0
	for _, r := range polled {
		if !r.Attrs.IsControl() {
			rec := &recs[n]
			rec.Value, rec.Offset, rec.LeaderEpoch, rec.Size = r, r.Offset, r.LeaderEpoch, member.SizeOf(r)
			n, size = n+1, size+int64(rec.Size)
		}
	}
	last := polled[len(polled)-1]
	a.next = last.Offset + 1
	return scheduler.Batch[*kgo.Record]{Partition: a.id, Records: recs[:n], Next: scheduler.Position{Offset: a.next, LeaderEpoch: last.LeaderEpoch}, Rewinds: a.rewinds}, size
}

// noticeError marks an error for which [transport.IsPollNotice] is true.
type noticeError struct{ error }

func (e noticeError) Unwrap() error { return e.error }

func failureOf(topic string, f *kgo.FetchPartition, a *assignment) scheduler.Failure {
	err := f.Err
	if transport.IsPollNotice(topic, err) {
		return scheduler.Failure{Op: "poll", Err: noticeError{err}}
	}
	if loss, ok := errors.AsType[*kgo.ErrDataLoss](err); ok && a != nil && loss.ResetTo != a.next {
		if a.rewindTo != nil && loss.ResetTo < a.rewindTo.Offset { // SetOffsets would skip the new leader's records
			a.rewindTo = &scheduler.Position{Offset: loss.ResetTo, LeaderEpoch: -1}
		}
		failure := jumped(a, loss.ResetTo)
		failure.Err = fmt.Errorf("%w: %w", failure.Err, err)
		return failure
	}
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange) && a != nil: // kgo returns it only with NoResetOffset
		err = member.Permanent(fmt.Errorf("offset %d is not in the log, and kgo.NoResetOffset is set: reset the group's offset: %w", a.next, err))
	case errors.Is(err, kgo.ErrMaxDecompress):
		err = member.Permanent(fmt.Errorf("raise kgo.MaxDecompressBatchBytes, or move the group's offset past the batch: %w", err))
	case a == nil || !isDamage(err):
	case len(f.Records) > 0: // kgo may hold more records that precede the batch
		err = fmt.Errorf("cannot read a batch after offset %d: %w", f.Records[len(f.Records)-1].Offset, err)
	case a.next >= 0:
		err = fmt.Errorf("cannot read the batch at offset %d; if it stays damaged, move the group's offset past it: %w", a.next, err)
	}
	if topic != "" {
		err = partitionErr(topic, f.Partition, err)
	}
	return scheduler.Failure{Op: "poll", Err: err}
}

// isDamage rules out a partition's other errors, because those of kgo's decoder have no type.
func isDamage(err error) bool {
	if code, ok := errors.AsType[*kerr.Error](err); ok {
		return code.Code == kerr.CorruptMessage.Code
	}
	_, isLoss := errors.AsType[*kgo.ErrDataLoss](err)
	_, isNetwork := errors.AsType[net.Error](err)
	return !isLoss && !isNetwork && !member.IsAny(err, io.EOF, context.Canceled, kgo.ErrClientClosed)
}

func partitionErr(topic string, index int32, err error) error {
	err = transport.DeniedTopic(err, kmsg.ACLOperationRead, topic)
	if index < 0 { // kgo's way to say that it concerns the whole topic
		return fmt.Errorf("topic %q: %w", topic, err)
	}
	return fmt.Errorf("partition %d of topic %q: %w", index, topic, err)
}

// withAssignment calls fn under s.mu, unless the assignment has ended.
func (s *Source) withAssignment(id scheduler.PartitionID, fn func(*membership, *assignment)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ms := s.active(); ms != nil && ms.owned.of(id) != nil {
		fn(ms, ms.owned.of(id))
	}
}

// ResumeFetch undoes PauseFetch.
func (s *Source) ResumeFetch(id scheduler.PartitionID) {
	s.withAssignment(id, func(ms *membership, a *assignment) {
		ms.setPause(a, notPaused)
		if a.rewindTo == nil {
			return
		}
		if ms.mustRewind = true; ms.interruptPoll != nil {
			ms.interruptPoll()
		}
	})
}

// Rewind is put off until a partition that needs it is resumed, because it makes kgo drop what it has
// buffered for all partitions.
func (s *Source) Rewind(to scheduler.Offset, serial int) {
	s.withAssignment(to.Partition, func(_ *membership, a *assignment) { a.rewindTo, a.rewinds, a.unverified = &to.Position, serial, nil })
}

func (ms *membership) rewind() {
	ms.cl.PollRecords(member.Canceled, 1) // takes no records, but blocks rebalances
	defer ms.cl.AllowRebalance()
	offsets := make(map[string]map[int32]kgo.EpochOffset)
	ms.mu.Lock()
	for key, a := range ms.owned.partitions {
		if to := a.rewindTo; to != nil {
			if offsets[key.topic] == nil {
				offsets[key.topic] = make(map[int32]kgo.EpochOffset)
			}
			offsets[key.topic][key.index] = kgo.EpochOffset{Epoch: to.LeaderEpoch, Offset: to.Offset}
			a.next, a.rewindTo, a.noResetUpTo = to.Offset, nil, math.MaxInt64
			a.bufferedTo.Store(0)
		}
	}
	ms.mu.Unlock()
	ms.cl.SetOffsets(offsets)
}
