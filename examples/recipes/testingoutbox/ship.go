// Package testingoutbox shows how to test a handler that uses the outbox. See docs/recipes/testing-outbox.md.
package testingoutbox

import (
	"context"
	"database/sql"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// Ship takes the ordered item out of stock and publishes a shipment.
func Ship(db *sql.DB, in *inbox.Box, out *outbox.Box) txnloop.Handler {
	return inbox.Handler(in, inbox.SQL(db), func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		var left int
		err := tx.QueryRowContext(ctx, "UPDATE stock SET units = units - 1 WHERE item = $1 RETURNING units", string(r.Key)).Scan(&left)
		if errors.Is(err, sql.ErrNoRows) || left < 0 {
			return inbox.Reject(errors.New("out of stock"))
		} else if err != nil {
			return err
		}
		return out.Add(ctx, tx, &kgo.Record{Topic: "shipments", Key: r.Key, Value: r.Value})
	})
}
