package inbox_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// The tests with databases are in e2e/databases/inboxtest, since this module has no driver.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Scripts may be appended, but databases already have the tables of these.
func TestSchemaKeepsFormatVersion1(t *testing.T) {
	for _, d := range []outbox.Dialect{outbox.Postgres, outbox.MySQL, outbox.SQLite} {
		want, err := os.ReadFile("testdata/v1-" + strings.ToLower(d.String()) + ".sql")
		require.NoError(t, err)
		require.Equal(t, string(want), inbox.New(d, "g").Schema()[0]+";\n")
	}
}

// fakeTx reports a number of affected rows for any statement.
type fakeTx int64

func (n fakeTx) ExecContext(context.Context, string, ...any) (sql.Result, error) {
	return driver.RowsAffected(n), nil
}
func (fakeTx) Commit() error   { return nil }
func (fakeTx) Rollback() error { return nil }

func beginning(tx outbox.Tx) inbox.Begin[int] {
	return func(context.Context) (int, outbox.Tx, error) { return 0, tx, nil }
}

func accept[T any](context.Context, T, *kgo.Record) error { return nil }

func requireInvalid(t *testing.T, err error, text string) {
	t.Helper()
	require.ErrorIs(t, err, inbox.ErrInvalid)
	require.ErrorAs(t, err, new(*inbox.Error))
	require.ErrorContains(t, err, text)
	require.False(t, txnloop.IsRetriable(err))
}

func TestInvalidBoxFailsEveryCall(t *testing.T) {
	for text, box := range map[string]*inbox.Box{
		"not created by New":    nil,
		"the Box was not":       {},
		"unknown dialect":       inbox.New(0, "g"),
		`name "" must`:          inbox.New(outbox.Postgres, ""),
		"1 to 255 bytes":        inbox.New(outbox.MySQL, strings.Repeat("g", 256)),
		"UTF-8":                 inbox.New(outbox.Postgres, "\xff"),
		"NUL":                   inbox.New(outbox.Postgres, "a\x00"),
		"option 1 is nil":       inbox.New(outbox.Postgres, "g", nil),
		"table name":            inbox.New(outbox.Postgres, "g", inbox.Table("a b")),
		"KeepFor(-1ns)":         inbox.New(outbox.Postgres, "g", inbox.KeepFor(-1)),
		"TrimEvery(-1ns)":       inbox.New(outbox.Postgres, "g", inbox.TrimEvery(-1)),
		"IdleTimeout(-1ns)":     inbox.New(outbox.Postgres, "g", inbox.IdleTimeout(-1)),
		"between 0 and 24 days": inbox.New(outbox.Postgres, "g", inbox.IdleTimeout(1000*time.Hour)),
		"needs PostgreSQL":      inbox.New(outbox.MySQL, "g", inbox.IdleTimeout(time.Second)),
	} {
		requireInvalid(t, box.Err(), text)
		require.Nil(t, box.Schema())
		requireInvalid(t, box.Migrate(t.Context(), nil), text)
		_, err := box.Trim(t.Context(), nil, nil)
		requireInvalid(t, err, text)
		_, err = txnlooptest.Call(t.Context(), inbox.Handler(box, beginning(fakeTx(1)), accept), &kgo.Record{})
		requireInvalid(t, err, text)
	}
}

func TestInvalidArgumentsAreNamed(t *testing.T) {
	box := inbox.New(outbox.Postgres, "g")
	require.NoError(t, box.Err())
	requireInvalid(t, box.Migrate(t.Context(), nil), "the database is nil")
	_, err := box.Trim(t.Context(), new(sql.DB), nil)
	requireInvalid(t, err, "the netclient is nil")

	for text, h := range map[string]txnloop.Handler{
		"its database is nil":    inbox.Handler(box, inbox.SQL(nil), accept),
		"handles records is nil": inbox.Handler(box, beginning(fakeTx(1)), nil),
		"neither a transaction":  inbox.Handler(box, beginning(nil), accept),
		"nor an error":           inbox.Handler(box, beginning((*sql.Tx)(nil)), accept),
		"-1 affected rows":       inbox.Handler(box, beginning(fakeTx(-1)), accept),
		"2 affected rows":        inbox.Handler(box, beginning(fakeTx(2)), accept),
	} {
		_, err := txnlooptest.Call(t.Context(), h, &kgo.Record{})
		requireInvalid(t, err, text)
	}

	h := inbox.Handler(box, beginning(fakeTx(1)), accept)
	requireInvalid(t, h(t.Context(), nil, []*kgo.Record{nil}), "a record is nil")
	requireInvalid(t, h(t.Context(), nil, []*kgo.Record{{Topic: "a"}, {Topic: "a,b"}}), `the topic "a,b"`)
}

func TestCanceledCallReachesNoFunction(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	h := inbox.Handler(inbox.New(outbox.Postgres, "g"), beginning(fakeTx(1)), accept)
	require.ErrorIs(t, h(ctx, nil, []*kgo.Record{{}}), context.Canceled)
}

func TestPostponeNamesItsRecord(t *testing.T) {
	h := inbox.Handler(inbox.New(outbox.Postgres, "g"), beginning(fakeTx(1)), func(context.Context, int, *kgo.Record) error {
		return txnloop.Postpone(time.Minute)
	})
	_, err := txnlooptest.Call(t.Context(), h, &kgo.Record{Topic: "orders", Offset: 4})
	named, ok := errors.AsType[*txnloop.RecordError](err)
	require.True(t, ok, "%v", err)
	require.Equal(t, txnloop.RecordError{Topic: "orders", Offset: 4, Err: txnloop.Postpone(time.Minute)}, *named)
}
