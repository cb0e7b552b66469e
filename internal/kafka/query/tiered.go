package query

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// tieredPause is the time between fetches while tiered storage returns nothing.
const tieredPause = 100 * time.Millisecond

// FetchCommitted is [transport.Client.FetchCommitted] for a caller that draws a conclusion from an empty response.
//
// A leader also responds without records and without an error while a read from tiered storage is slow or over its
// quota. Such a fetch is retried until ctx is done. Any other empty response is returned at once: Kafka tiers
// neither a compacted topic nor an open transaction.
func FetchCommitted(ctx context.Context, tc *transport.Client, leader int32, from transport.Position, oneBatch bool) (*kmsg.FetchResponseTopicPartition, error) {
	rp, err := tc.FetchCommitted(ctx, leader, from, oneBatch)
	if err != nil || !lacksStableRecords(rp, from) {
		return rp, err
	}
	localStart, err := firstLocalOffset(ctx, tc, leader, from) // it only rises, so it may be listed after the fetch
	if err != nil {
		return nil, err
	}
	isTiered := from.Offset < localStart
	for isTiered && lacksStableRecords(rp, from) {
		if !wait.Sleep(ctx, tieredPause) {
			return nil, fmt.Errorf("%w: tiered storage does not return offset %d", context.Cause(ctx), from.Offset)
		}
		rp, err = tc.FetchTiered(ctx, leader, from, oneBatch)
		if err != nil {
			return nil, fmt.Errorf("fetching offset %d from tiered storage: %w", from.Offset, err)
		}
	}
	return rp, nil
}

// lacksStableRecords reports whether a response is empty although no open transaction hides the offset.
func lacksStableRecords(rp *kmsg.FetchResponseTopicPartition, from transport.Position) bool {
	return len(rp.RecordBatches) == 0 && from.Offset < rp.LastStableOffset
}

// firstLocalOffset returns where a partition begins on its leader's own disk, or 0 if the leader predates tiered storage.
func firstLocalOffset(ctx context.Context, tc *transport.Client, leader int32, of transport.Position) (int64, error) {
	call := ListOffsetsCall(leader, of.Topic, request.EarliestLocal, request.ReadUncommitted, of.Partition)
	call.MinVersion = request.EarliestLocalVersion
	res := tc.Lookup().Do(ctx, call)
	switch {
	case errors.Is(res.Err, kerr.UnsupportedVersion):
		return 0, nil
	case res.Class == transport.ClassRefresh:
		return 0, errors.Join(transport.ErrLeaderMoved, res.Err)
	case res.Err != nil:
		return 0, res.Err
	}
	return OffsetsOf(res.Resp)[of.Partition], nil
}
