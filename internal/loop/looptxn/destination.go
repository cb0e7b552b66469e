package looptxn

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/txnsession"
)

// Destination is the member.Destination for Kafka transactions.
type Destination[R comparable] struct {
	*Transactions

	// Acknowledge adds the offsets or acknowledgements of a commit to the session's transaction.
	Acknowledge func(context.Context, *txnsession.Session, scheduler.Commit[R]) error
}

var (
	_ member.Destination[*kgo.Record] = Destination[*kgo.Record]{}
	_ member.ChangelogWriter          = Destination[*kgo.Record]{}
	_ member.Overlapper[*kgo.Record]  = Destination[*kgo.Record]{}
)

// Reject writes the dead letters. Commit acknowledges their records.
func (c Destination[R]) Reject(ctx context.Context, _ []R, letters []*kgo.Record) error {
	return c.ProduceDeadLetters(ctx, letters)
}

// Commit adds the progress to the transaction, unless StartOffsets has, and commits it.
func (c Destination[R]) Commit(ctx context.Context, progress scheduler.Commit[R]) (scheduler.Outcome, error) {
	if err := c.FinishOffsets(ctx, progress); err != nil {
		return scheduler.Aborted, err
	}
	return c.End(ctx)
}
