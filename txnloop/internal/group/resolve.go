package group

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

var (
	atCommitted = kgo.NewOffset().AtCommitted().EpochOffset().Offset
	atLookback  = kgo.LookbackOffset(0).EpochOffset().Offset

	errNoCommittedOffset = errors.New("the group has no committed offset, and the start offset is AtCommitted: commit one, or choose another kgo.ConsumeStartOffset")
)

// startOffset is the content of a kgo.Offset.
type startOffset struct {
	at       int64         // an offset, a time, or a special value such as request.Earliest or atLookback
	relative int64         // how many offsets to add to at
	epoch    int32         // the leader epoch that goes with an exact offset
	isTime   bool          // at is in Unix milliseconds, or is atLookback or kgo's rewind
	lookback time.Duration // with atLookback, how long before the newest record to start
}

// hasStartTime reports whether the position has to be looked up by time.
func (o startOffset) hasStartTime() bool { return o.at == atLookback || o.isTime && o.at >= 0 }

// startOffsetOf returns the content of o. Config.ReadOpts has checked that it can be read.
func startOffsetOf(o kgo.Offset) startOffset {
	fields := kgocompat.FieldsOf(o)
	at := o.EpochOffset()
	return startOffset{
		at:       at.Offset,
		relative: fields.Relative,
		epoch:    at.Epoch,
		isTime:   fields.IsTime,
		lookback: fields.Lookback,
	}
}

// unresolved is the position of a partition whose leader does not respond. Waiting for it would hold up
// all others, so kgo resolves it later, and the scheduler commits the offset of its first record.
var unresolved = scheduler.Position{Offset: -1, LeaderEpoch: -1}

// resolve returns the exact positions at which kgo would start.
func (ms *membership) resolve(ctx context.Context, offsets Offsets, topics map[string]query.Topic) (map[partitionKey]scheduler.Position, error) {
	r := &resolver{
		ms:        ms,
		positions: make(map[partitionKey]scheduler.Position),
		pending:   make(map[partitionKey]startOffset),
	}
	eachOffset(offsets, r.add)
	if r.err != nil || len(r.pending) == 0 {
		return r.positions, r.err
	}
	r.listBounds(ctx)
	byTime := r.offsetsByTime(ctx, topics)
	for key, o := range r.pending {
		start, end := r.boundsOf(key)
		at := start
		if found, ok := byTime[key]; ok {
			at = found
		} else if o.at == request.Latest {
			at = end
		}
		r.positions[key] = scheduler.Position{Offset: max(start, min(end, at+o.relative)), LeaderEpoch: -1}
	}
	return r.positions, r.err
}

// resolver is the state of one call of resolve.
type resolver struct {
	ms        *membership
	positions map[partitionKey]scheduler.Position // the results so far
	pending   map[partitionKey]startOffset        // the partitions whose positions depend on their logs
	starts    map[partitionKey]listed             // the log starts of the pending partitions
	ends      map[partitionKey]listed             // the log ends of those that need one
	err       error                               // once it is set, the remaining steps send no request
}

// add takes an exact offset as the partition's position, and leaves any other pending.
func (r *resolver) add(key partitionKey, offset kgo.Offset) {
	o := startOffsetOf(offset)
	switch {
	case o.at == atCommitted:
		r.err = member.Permanent(partitionErr(key.topic, key.index, errNoCommittedOffset))
	case o.at >= 0 && !o.isTime:
		r.positions[key] = scheduler.Position{Offset: max(0, o.at+o.relative), LeaderEpoch: o.epoch}
	default:
		r.pending[key] = o
	}
}

// listBounds looks up where the logs of the pending partitions start and end.
func (r *resolver) listBounds(ctx context.Context) {
	r.starts = r.list(ctx, func(partitionKey, startOffset) (int64, bool) { return request.Earliest, true })
	r.ends = r.list(ctx, func(_ partitionKey, o startOffset) (int64, bool) {
		isAtLogStart := o.at == request.Earliest && o.relative == 0
		return request.Latest, !isAtLogStart
	})
}

// boundsOf returns where a partition's log starts and ends. If the end was not listed, it equals the start.
func (r *resolver) boundsOf(key partitionKey) (start, end int64) {
	start = r.starts[key].offset
	return start, max(start, r.ends[key].offset)
}

// list looks up a timestamp in each pending partition for which timestampOf returns true. A partition whose leader
// does not respond becomes unresolved, and is no longer pending. The exception is a lookup of the newest timestamp,
// after which the partition stays pending even without a result.
func (r *resolver) list(ctx context.Context, timestampOf func(partitionKey, startOffset) (int64, bool)) map[partitionKey]listed {
	timestamps := make(map[partitionKey]int64)
	for key, o := range r.pending {
		if t, ok := timestampOf(key, o); ok && r.err == nil {
			timestamps[key] = t
		}
	}
	found, err := r.ms.listUntilKnown(ctx, timestamps)
	for key := range timestamps { // listUntilKnown has left only those without a result
		r.positions[key] = unresolved
		delete(r.pending, key)
	}
	r.err = errors.Join(r.err, err)
	return found
}
