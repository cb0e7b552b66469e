package coordinator

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Description is the coordinator's state for a transactional ID.
type Description kmsg.DescribeTransactionsResponseTransactionState

// Identity returns the ID's current identity.
func (d Description) Identity() Identity { return Identity{d.ProducerID, d.ProducerEpoch} }

// IsEmpty reports whether the ID has had no transaction since its last InitProducerId. Some brokers also
// report this after a transaction has ended.
func (d Description) IsEmpty() bool { return d.State == "Empty" }

// IsOngoing reports whether a transaction is open, and its outcome is not decided.
func (d Description) IsOngoing() bool { return d.State == "Ongoing" }

// IsEnding reports whether the coordinator has begun to end the transaction, and has yet to finish its markers.
func (d Description) IsEnding() bool { return transport.IsTxnEnding(d.State) }

// IsFencing reports whether the coordinator is bumping the epoch in order to abort the open transaction.
// IsEnding is then true, but IsAbort is not yet.
func (d Description) IsFencing() bool { return d.State == "PrepareEpochFence" }

// IsWritingMarkers reports whether the outcome is decided, and the coordinator has yet to finish its markers.
func (d Description) IsWritingMarkers() bool {
	return d.State == "PrepareCommit" || d.State == "PrepareAbort"
}

// HasEnded reports whether the coordinator considers the last transaction complete. A marker may still be lost.
func (d Description) HasEnded() bool { return strings.HasPrefix(d.State, "Complete") }

// IsDead reports whether the ID has expired, and the coordinator is about to remove it.
func (d Description) IsDead() bool { return d.State == "Dead" }

// IsCommit reports whether the last transaction is committed, even if its markers are still being written.
func (d Description) IsCommit() bool { return strings.HasSuffix(d.State, "Commit") }

// IsAbort reports whether the last transaction is aborted, even if its markers are still being written.
func (d Description) IsAbort() bool { return strings.HasSuffix(d.State, "Abort") }

// Lists reports whether a partition is part of the transaction in progress.
func (d Description) Lists(topic string, partition int32) bool {
	for _, t := range d.Topics {
		if t.Topic == topic && slices.Contains(t.Partitions, partition) {
			return true
		}
	}
	return false
}

// Describe queries the coordinator for the state of a transactional ID. The response may be stale.
func Describe(ctx context.Context, lane *transport.Lane, id string) (Description, error) {
	return ReadDescribed(lane.Do(ctx, query.DescribeTransactionCall(transport.TxnCoordinator(id), id)), id)
}

// DescribeConfirmed first confirms the coordinator with other brokers, so the response is at
// least as recent as the call. Otherwise a coordinator that was frozen, replaced and
// resumed could describe the previous transaction.
func DescribeConfirmed(ctx context.Context, tc *transport.Client, id string) (Description, error) {
	return ReadDescribed(tc.Lookup().Do(ctx, query.DescribeTransactionCall(transport.ConfirmedTxnCoordinator(id), id)), id)
}

// ReadDescribed returns the state of id from the result of a [query.DescribeTransactionCall].
//
// An ID at epoch -1 counts as not found. When a coordinator gets an InitProducerId for an ID that it does not know, it
// creates that state with a new producer ID, and keeps it even if the request fails. No producer has that identity, so
// it is no sign of a takeover.
func ReadDescribed(res transport.Result, id string) (Description, error) {
	if res.Err != nil {
		return Description{}, res.Err
	}
	for _, t := range res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
		if t.TransactionalID != id {
			continue
		}
		if t.ProducerEpoch < 0 {
			return Description{}, kerr.TransactionalIDNotFound
		}
		return Description(t), nil
	}
	return Description{}, errNoState
}

var errNoState = errors.New("the coordinator's response does not include the transactional ID")

// IsKafkaErr reports whether err comes from a broker's response, as opposed to the lack of one.
func IsKafkaErr(err error) bool {
	var ke *kerr.Error
	return errors.As(err, &ke) || errors.Is(err, errNoState)
}
