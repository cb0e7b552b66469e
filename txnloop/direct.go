package txnloop

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/txnloop/internal/direct"
)

var errNoTransaction = errors.New("Enlist needs a transaction: test this handler with txnlooptest.Run")

func init() {
	direct.Call = func(ctx context.Context, handler any, input []*kgo.Record) (direct.Result, error) {
		tx := newTx(ctx, input)
		tx.maxHeld, tx.cannotJoin = math.MaxInt64, errNoTransaction
		done := make(chan error, 1)
		member.Go(func() error { return handler.(Handler)(ctx, tx, tx.copyInput()) }, panicked, func(err error) { done <- err })
		var err error
		select {
		case err = <-done:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		output, _ := tx.end()
		return direct.Result{Output: output, Rejected: tx.rejected}, cmp.Or(tx.misuse, err)
	}
}
