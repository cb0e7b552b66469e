package sources

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	// takeoverLimit bounds a whole TakeOver, including the search for the IDs.
	takeoverLimit = 8 * time.Second
	// concurrentFences is how many IDs a TakeOver initializes at the same time.
	concurrentFences = 16
)

// TakeOver aborts the transactions of the IDs that find returns, which a killed member may have left
// open. Until then, their records are not processed again and readers of their output wait. Exactly
// once does not depend on it: if it fails, the transactions time out. find may return some IDs along
// with an error.
func TakeOver(ctx context.Context, nc *netclient.Client, find func(context.Context) ([]string, error), report func(scheduler.Failure)) {
	bounded, cancel := context.WithTimeout(ctx, takeoverLimit)
	defer cancel()
	ids, findErr := find(bounded)
	fenceErr := fence(bounded, nc, ids)
	if err := errors.Join(findErr, fenceErr); err != nil && ctx.Err() == nil {
		report(scheduler.Failure{Op: "take over", Err: fmt.Errorf("a transaction of a member that has died may stay open until it times out: %w", err)})
	}
}

// fence initializes IDs, which aborts their transactions and stops an owner that is only frozen.
func fence(ctx context.Context, nc *netclient.Client, ids []string) error {
	var all errgroup.Group
	all.SetLimit(concurrentFences)
	for _, id := range ids {
		all.Go(func() error {
			s, err := txnsession.New(nc, id, txnsession.TransactionTimeout(time.Second)) // every broker allows that
			if err != nil {
				return err
			}
			defer s.Close(ctx)
			door.Of(s).UseForLoop() // so that the netclient remembers the outcome that Initialize erases
			return s.Initialize(ctx)
		})
	}
	return all.Wait()
}
