// .ci/ent adds this file to a copy of package snippets, after it has generated package ent.

package snippets_test

import (
	"context"
	"database/sql"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/snippets/ent"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

func beginEnt(client *ent.Client) inbox.Begin[*ent.Tx] {
	return func(ctx context.Context) (*ent.Tx, outbox.Tx, error) {
		tx, err := client.Tx(ctx)
		return tx, tx, err
	}
}

func billWithEnt(db *sql.DB) txnloop.Handler {
	client := ent.NewClient(ent.Driver(entsql.OpenDB(dialect.Postgres, db)))
	return inbox.Handler(in, beginEnt(client), func(ctx context.Context, tx *ent.Tx, order *kgo.Record) error {
		if err := tx.Bill.Create().SetCustomer(string(order.Key)).Exec(ctx); err != nil {
			return err
		}
		return out.Add(ctx, tx, &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value})
	})
}

func newEntClient(d dbtest.Database, db *sql.DB) *ent.Client {
	name := map[outbox.Dialect]string{outbox.Postgres: dialect.Postgres, outbox.MySQL: dialect.MySQL}[d.Dialect()]
	return ent.NewClient(ent.Driver(entsql.OpenDB(name, db)))
}

func TestEntBillsOnce(t *testing.T) {
	t.Parallel()
	d := dbtest.New(t, dbtest.Postgres)
	db := d.Open(t)
	client := newEntClient(d, db)
	require.NoError(t, client.Schema.Create(t.Context()))
	requireBilledOnce(t, db, beginEnt(client), billWithEnt(db))
}

func TestEntErrorsAreClassified(t *testing.T) {
	testErrorClasses(t, func(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
		return billing(beginEnt(newEntClient(d, d.Open(t))), func(ctx context.Context, tx *ent.Tx, customer string) error {
			return tx.Bill.Create().SetCustomer(customer).Exec(ctx)
		})
	}, outbox.Postgres, outbox.MySQL)
}
