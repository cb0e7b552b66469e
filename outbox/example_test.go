package outbox_test

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

// The examples' service has set these up.
var (
	db *sql.DB
	nc *netclient.Client
)

// A service starts its relay once, and then adds records in any of its SQL transactions.
func Example() { //nolint:testableexamples // it needs a database
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	box := outbox.New(outbox.Postgres)
	if err := box.Migrate(ctx, db); err != nil {
		fmt.Println(err)
		return
	}
	relay, err := box.Relay(db, nc, "shop-outbox")
	if err != nil {
		fmt.Println(err)
		return
	}
	done := make(chan error, 1)
	go func() { done <- relay.Run(ctx) }()

	id, item := "42", "two coffees"
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer tx.Rollback() //nolint:errcheck // it does nothing after Commit
	_, err = tx.ExecContext(ctx, "INSERT INTO orders (id, item) VALUES ($1, $2)", id, item)
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := box.Add(ctx, tx, &kgo.Record{Topic: "orders", Key: []byte(id), Value: []byte(item)}); err != nil {
		fmt.Println(err)
		return
	}
	if err := tx.Commit(); err != nil {
		fmt.Println(err)
		return
	}

	stop() // at shutdown; unsent rows stay in the table for the next relay
	fmt.Println(<-done)
}

// The record is sent if and only if the order is paid. The UPDATE comes first: its lock keeps the
// records of one order in sequence.
func ExampleBox_Add() { //nolint:testableexamples // it needs a database
	box := outbox.New(outbox.Postgres)
	pay := func(ctx context.Context, id string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback() //nolint:errcheck // it does nothing after Commit
		if _, err := tx.ExecContext(ctx, "UPDATE orders SET paid = true WHERE id = $1", id); err != nil {
			return err
		}
		if err := box.Add(ctx, tx, &kgo.Record{Topic: "orders", Key: []byte(id), Value: []byte("paid")}); err != nil {
			return err
		}
		return tx.Commit()
	}
	if err := pay(context.Background(), "42"); err != nil {
		slog.Error("cannot pay", "err", err)
	}
}

// Every replica of a service runs the relay under the same name.
func ExampleBox_Relay() { //nolint:testableexamples // it needs a database
	ctx, box := context.Background(), outbox.New(outbox.Postgres)
	if err := box.Migrate(ctx, db); err != nil {
		slog.Error("cannot create the tables", "err", err)
		return
	}
	relay, err := box.Relay(db, nc, "shop-outbox", outbox.ProducerOpts(kgo.ProducerBatchCompression(kgo.ZstdCompression())))
	if err == nil {
		err = relay.Run(ctx) // until ctx is canceled
	}
	if err != nil {
		slog.Error("the relay needs attention", "err", err)
	}
}

// Discarding a failed row releases the later rows with its key.
func ExampleBox_Failed() { //nolint:testableexamples // it needs a database
	ctx, box := context.Background(), outbox.New(outbox.Postgres)
	failed, err := box.Failed(ctx, db, 100)
	if err != nil {
		slog.Error("cannot list failed rows", "err", err)
		return
	}
	for _, row := range failed {
		slog.Warn("discarding a row", "topic", row.Topic, "key", row.Key, "failure", row.Failure)
		if err := box.Discard(ctx, db, row.ID); err != nil {
			slog.Error("cannot discard it", "err", err)
		}
	}
}

// Put each script into a migration. This prints only their first lines.
func ExampleBox_Schema() {
	for _, script := range outbox.New(outbox.Postgres, outbox.Table("shop.events")).Schema() {
		first, _, _ := strings.Cut(script, "\n")
		fmt.Println(first)
	}
	// Output:
	// CREATE TABLE IF NOT EXISTS "shop"."events" (
	// CREATE INDEX IF NOT EXISTS "events_failed" ON "shop"."events" (key_hash) WHERE failure IS NOT NULL
	// CREATE TABLE IF NOT EXISTS "shop"."events_state" (
	// INSERT INTO "shop"."events_state" (id, version, min_version, box) VALUES (1, 1, 1, gen_random_uuid()) ON CONFLICT DO NOTHING
}
