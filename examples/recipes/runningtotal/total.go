// Package runningtotal keeps an exact sum per key. See docs/recipes/running-total.md.
package runningtotal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// Run adds each payment to its customer's total, and publishes every new total.
func Run(ctx context.Context, nc *netclient.Client, db *sql.DB, dialect outbox.Dialect) error {
	const group = "totals"
	in, out := inbox.New(dialect, group), outbox.New(dialect)
	if err := errors.Join(in.Migrate(ctx, db), out.Migrate(ctx, db)); err != nil {
		return err
	}
	add := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		if len(r.Key) == 0 {
			return inbox.Reject(errors.New("the payment has no customer"))
		}
		cents, err := strconv.ParseInt(string(r.Value), 10, 64)
		if err != nil {
			return inbox.Reject(err)
		}
		var total int64
		err = tx.QueryRowContext(ctx, `INSERT INTO totals (customer, cents) VALUES ($1, $2)
			ON CONFLICT (customer) DO UPDATE SET cents = totals.cents + excluded.cents
			RETURNING cents`, string(r.Key), cents).Scan(&total)
		if err != nil {
			return err
		}
		return out.Add(ctx, tx, &kgo.Record{Topic: "totals", Key: r.Key, Value: fmt.Append(nil, total)})
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(group, []string{"payments"}),
		inbox.Handler(in, inbox.SQL(db), add), txnloop.DeadLetters("bad-payments"))
	if err != nil {
		return err
	}
	relay, err := out.Relay(db, nc, "totals-outbox")
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return loop.Run(ctx) })
	g.Go(func() error { return relay.Run(ctx) })
	return g.Wait()
}
