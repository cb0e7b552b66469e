package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// TestSQLForMySQLKeepsBalancesExactly has the binary column.
func TestCustomersShareABalanceOnMySQLIfTheirColumnIsText(t *testing.T) {
	postgresOut, postgresIn := out, in
	t.Cleanup(func() { out, in = postgresOut, postgresIn })
	out, in = outbox.New(outbox.MySQL), inbox.New(outbox.MySQL, "billing")
	for _, kind := range dbtest.Kinds() {
		if kind.Dialect() != outbox.MySQL {
			continue
		}
		t.Run(string(kind), func(t *testing.T) {
			db := openAsInTheGuide(t, dbtest.New(t, kind))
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
}
