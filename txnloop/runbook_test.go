package txnloop_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/runbooks.md advises rejecting a stuck record.
func TestRejectingAStuckRecordEndsRunWithItsCauseUnlessThereAreDeadLetters(t *testing.T) {
	errStuck := errors.New("stuck")
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		bill := func(isRejected bool, opts ...txnloop.Opt) error {
			handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				switch {
				case string(r.Value) != "stuck":
					tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
				case isRejected:
					tx.Reject(r, errStuck)
				default:
					return txnloop.Retriable(errStuck)
				}
				return nil
			}
			loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("billing", []string{"orders"}), txnloop.Each(handle),
				append(opts, txnloop.Concurrency(4), txnloop.CommitPastGaps())...)
			require.NoError(t, err)
			return loop.Run(e.Within(10 * time.Second))
		}
		e.Write("stuck", "later")
		require.NoError(t, bill(false))
		e.RequireCommitted("bills", "later")

		require.ErrorIs(t, bill(true), errStuck, "without DeadLetters")
		require.NoError(t, bill(true, txnloop.DeadLetters("bad-orders")))
		e.RequireCommitted("bad-orders", "stuck")
		e.RequireCommitted("bills", "later")
	})
}
