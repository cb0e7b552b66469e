package spans

import (
	"cmp"
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// markerPatience is how long a proof waits at the end of a partition. A coordinator reports an abort before it has
	// written the markers.
	markerPatience = 5 * time.Second
	// markerPause is the time between the queries of that wait. A fetch that waited at the broker would hold up the
	// other requests on its connection.
	markerPause = 50 * time.Millisecond
)

// The ends of the message of [ErrNotAborted].
const (
	isCommitted = "shows its records as committed; do not write them again"
	lacksMarker = "shows it as still open, so commit it; " +
		"if that reports an abort, the marker is late or lost: try again, and then run 'ktxn hanging'"
	endsEarly = "has a marker between its records, so some of them may be committed; check the output"
)

// ProveAborted returns nil if every partition shows that t was aborted. Otherwise it fails with [ErrNotAborted], a
// [GoneError], or the reason why a partition cannot be read.
func ProveAborted(ctx context.Context, t Txn) error {
	return t.eachLog(ctx, func(ctx context.Context, l *log) error { return l.proveAborted(ctx) })
}

// proveAborted fetches the first batch as a read_committed consumer would. Along with it, the leader lists the aborted
// transactions that the consumer must skip.
func (l *log) proveAborted(ctx context.Context) error {
	rp, err := l.reader.CommittedBatchAt(ctx, l.Partition, l.First)
	if err != nil {
		return l.explain(ctx, l.First, err)
	}
	for first := range query.Batches(rp.RecordBatches) {
		switch {
		case !l.hasOwnRecords(first):
			return l.gone(compaction)
		case !first.IsAborted(rp):
			return l.notAborted(isCommitted)
		}
		return nil
	}
	return l.findAbortMarker(ctx) // an open transaction, perhaps this one, hides the batch
}

// findAbortMarker reads up to the producer's first marker behind the span's first record.
func (l *log) findAbortMarker(ctx context.Context) error {
	var giveUpAt time.Time // zero until the search has reached the end of the partition
	for offset := l.First; ; {
		rp, err := l.reader.BatchesFrom(ctx, l.Partition, offset)
		if err != nil {
			return l.explain(ctx, offset, err)
		}
		for b := range query.Batches(rp.RecordBatches) {
			if l.hasMarker(b) {
				return l.checkMarker(b)
			}
			offset = b.NextOffset()
		}
		if offset < rp.HighWatermark {
			continue
		}
		giveUpAt = cmp.Or(giveUpAt, time.Now().Add(markerPatience))
		if err := l.awaitOffset(ctx, offset, giveUpAt); err != nil {
			return err
		}
	}
}

// awaitOffset returns nil once the partition has a record at offset, which may be the marker.
func (l *log) awaitOffset(ctx context.Context, offset int64, giveUpAt time.Time) error {
	for time.Now().Before(giveUpAt) {
		if !wait.Sleep(ctx, markerPause) {
			return context.Cause(ctx)
		}
		end, err := l.reader.HighWatermark(ctx, l.Partition)
		if err != nil || end > offset {
			return l.explain(ctx, offset, err)
		}
	}
	return l.notAborted(lacksMarker)
}

// checkMarker returns nil if b is an abort marker.
func (l *log) checkMarker(b *query.Batch) error {
	records, err := l.decode(b)
	if err != nil {
		return err
	}
	if isCommit, isMarker := transport.TxnMarker(records[0]); isCommit || !isMarker {
		return l.notAborted(isCommitted)
	}
	return nil
}
