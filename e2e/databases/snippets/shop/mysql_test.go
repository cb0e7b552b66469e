package main

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

func billOnMySQL(ctx context.Context, tx *sql.Tx, order *kgo.Record) error {
	cents, err := strconv.Atoi(string(order.Value))
	if err != nil {
		return inbox.Reject(err)
	}
	if _, err := tx.ExecContext(ctx, `INSERT INTO balances VALUES (?, ?)
		ON DUPLICATE KEY UPDATE cents = cents + ?`, string(order.Key), cents, cents); err != nil {
		return err
	}
	var balance int64
	err = tx.QueryRowContext(ctx, "SELECT cents FROM balances WHERE customer = ? FOR UPDATE", string(order.Key)).Scan(&balance)
	if err != nil {
		return err
	}
	return out.Add(ctx, tx, &kgo.Record{Topic: "balances", Key: order.Key, Value: fmt.Append(nil, balance)})
}

func TestSQLForMySQLKeepsBalancesExactly(t *testing.T) {
	onEachMySQL(t, func(t *testing.T, db *sql.DB) {
		var orders []*kgo.Record
		for i, o := range [][2]string{{"c1", "250"}, {"C1", "7"}, {"c1", "tea"}, {"c1", "0"}, {"c1", "100"}} {
			orders = append(orders, &kgo.Record{Topic: "orders", Offset: int64(i), Key: []byte(o[0]), Value: []byte(o[1])})
		}
		_, err := txnlooptest.Replay(t.Context(), inbox.Handler(in, inbox.SQL(db), billOnMySQL), orders...)
		require.NoError(t, err)
		rows, err := out.Waiting(t.Context(), db, "balances", 10)
		require.NoError(t, err)
		var balances []string
		for _, r := range rows {
			balances = append(balances, fmt.Sprintf("%s %s", r.Key, r.Value))
		}
		require.Equal(t, []string{"c1 250", "C1 7", "c1 250", "c1 350"}, balances)

		_, err = db.Exec("INSERT INTO orders (customer, cents) VALUES (?, ?)", "c1", 250) // as saveOrder does
		require.NoError(t, err)
	})
}

// docs/reference/sql.md advises a binary column. TestSQLForMySQLKeepsBalancesExactly has one.
func TestCustomersShareABalanceOnMySQLIfTheirColumnIsText(t *testing.T) {
	onEachMySQL(t, func(t *testing.T, db *sql.DB) {
		_, err := db.Exec("ALTER TABLE balances MODIFY customer varchar(255) NOT NULL")
		require.NoError(t, err)
		_, err = txnlooptest.Call(t.Context(), inbox.Handler(in, inbox.SQL(db), billOnMySQL),
			&kgo.Record{Topic: "orders", Key: []byte("c1"), Value: []byte("250")},
			&kgo.Record{Topic: "orders", Offset: 1, Key: []byte("C1"), Value: []byte("7")})
		require.NoError(t, err)
		var cents int
		require.NoError(t, db.QueryRow("SELECT cents FROM balances WHERE customer = 'c1'").Scan(&cents))
		require.Equal(t, 257, cents)
	})
}

// onEachMySQL makes out and in use MySQL's dialect, and runs test on each server with that dialect.
func onEachMySQL(t *testing.T, test func(*testing.T, *sql.DB)) {
	postgresOut, postgresIn := out, in
	t.Cleanup(func() { out, in = postgresOut, postgresIn })
	out, in = outbox.New(outbox.MySQL), inbox.New(outbox.MySQL, "billing")
	for _, kind := range dbtest.Kinds() {
		if kind.Dialect() != outbox.MySQL {
			continue
		}
		t.Run(string(kind), func(t *testing.T) { test(t, openAsInTheGuide(t, dbtest.New(t, kind))) })
	}
}

// openAsInTheGuide connects without parameters, like the guide's DSN, and creates all tables.
func openAsInTheGuide(t *testing.T, d dbtest.Database) *sql.DB {
	require.NotContains(t, snippets.Block(t, "@tcp("), "?")
	db := d.Open(t)
	for statement := range strings.Lines(snippets.Block(t, "customer varbinary")) {
		_, err := db.Exec(statement)
		require.NoError(t, err)
	}
	require.NoError(t, out.Migrate(t.Context(), db))
	require.NoError(t, in.Migrate(t.Context(), db))
	return db
}
