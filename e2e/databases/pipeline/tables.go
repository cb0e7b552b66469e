package pipeline

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib" // for dbtest
	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite" // for dbtest

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// The driver would log each lost connection to stderr, which fails a worker.
func init() { _ = mysql.SetLogger(&mysql.NopLogger{}) }

// order is a row that a writer adds. Its ID is never used again, even if it is rolled back.
type order struct {
	ID      int64
	Account int
	Seq     int64 // within the account, from 1
}

func (o order) amount() int64 { return 1 + o.ID%997 }
func (o order) key() string   { return "account-" + strconv.Itoa(o.Account) }

// headers has a repeated key, and a nil and an empty value.
func (o order) headers() []kgo.RecordHeader {
	return []kgo.RecordHeader{{Key: "order", Value: strconv.AppendInt(nil, o.ID, 10)}, {Key: "tag"}, {Key: "tag", Value: []byte{}}}
}

// balance is the sum of an account's orders.
type balance struct{ Applied, Amount int64 }

// message is the value of a record. That of a bill also has the balance after the order.
type message struct {
	Order   order
	Balance balance
}

func (m message) record(topic string, headers []kgo.RecordHeader) *kgo.Record {
	value, _ := json.Marshal(m) // it has only numbers
	return &kgo.Record{Topic: topic, Key: []byte(m.Order.key()), Value: value, Headers: headers}
}

// tables is a process's connection to the database of a run.
type tables struct {
	*sql.DB
	kind dbtest.Kind
}

// maxIdleConnections is high because a new connection is a new process in PostgreSQL.
const maxIdleConnections = 64

func openTables(d dbtest.Database) (tables, error) {
	db, err := sql.Open(d.Driver(), d.DSN)
	if err == nil {
		db.SetMaxIdleConns(maxIdleConnections)
	}
	return tables{db, d.Kind}, err
}

// closeIdleConnections empties the pool after its server has restarted. pgx checks only a connection that it has
// not used for a second, so after a quicker restart, each pooled connection would fail one statement.
func (t tables) closeIdleConnections() {
	t.SetMaxIdleConns(0)
	t.SetMaxIdleConns(maxIdleConnections)
}

// bind replaces each ? with the dialect's placeholder.
func (t tables) bind(statement string) string {
	return sqltext.Table{Dialect: sqltext.Dialect(t.kind.Dialect())}.Expand(statement)
}

func (t tables) outbox(r role) *outbox.Box {
	return outbox.New(t.kind.Dialect(), outbox.Table(r.table()))
}

func (t tables) inbox(n names) *inbox.Box { return inbox.New(t.kind.Dialect(), n.group()) }

func (t tables) create(ctx context.Context, n names) error {
	ids := make([]string, accounts)
	for i := range ids {
		ids[i] = fmt.Sprintf("(%d)", i)
	}
	for _, statement := range []string{
		`CREATE TABLE accounts (id integer PRIMARY KEY, seq bigint NOT NULL DEFAULT 0)`,
		`CREATE TABLE balances (id integer PRIMARY KEY, applied bigint NOT NULL DEFAULT 0, amount bigint NOT NULL DEFAULT 0)`,
		// A row stands for n orders with consecutive IDs and numbers.
		`CREATE TABLE ledger (id bigint PRIMARY KEY, account integer NOT NULL, seq bigint NOT NULL, n integer NOT NULL)`,
		`INSERT INTO accounts (id) VALUES ` + strings.Join(ids, ", "),
		`INSERT INTO balances (id) SELECT id FROM accounts`,
	} {
		if _, err := t.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return errors.Join(t.outbox(orderRelay).Migrate(ctx, t.DB), t.outbox(billRelay).Migrate(ctx, t.DB), t.inbox(n).Migrate(ctx, t.DB))
}

// update locks and changes a row, and reads its columns. The arguments are integers, and the last is the row's ID.
func (t tables) update(ctx context.Context, tx *sql.Tx, table, set, columns string, args ...any) (*sql.Row, error) {
	statement := t.bind(`UPDATE ` + table + ` SET ` + set + ` WHERE id = ?`)
	if t.kind.Dialect() != outbox.MySQL {
		return tx.QueryRowContext(ctx, statement+` RETURNING `+columns, args...), nil
	}
	// With parameters, the driver would prepare and close each statement, which slows the run down.
	if _, err := tx.ExecContext(ctx, fmt.Sprintf(strings.ReplaceAll(statement, "?", "%d"), args...)); err != nil {
		return nil, err
	}
	return tx.QueryRowContext(ctx, fmt.Sprintf(`SELECT %s FROM %s WHERE id = %d`, columns, table, args[len(args)-1])), nil
}

// number locks an account and reserves n numbers, of which it returns the last.
func (t tables) number(ctx context.Context, tx *sql.Tx, account, n int) (last int64, _ error) {
	row, err := t.update(ctx, tx, "accounts", "seq = seq + ?", "seq", n, account)
	if err == nil {
		err = row.Scan(&last)
	}
	return last, err
}

// apply is not idempotent: only the inbox keeps an order from counting twice.
func (t tables) apply(ctx context.Context, tx *sql.Tx, o order) (b balance, _ error) {
	row, err := t.update(ctx, tx, "balances", "applied = applied + 1, amount = amount + ?", "applied, amount", o.amount(), o.Account)
	if err == nil {
		err = row.Scan(&b.Applied, &b.Amount)
	}
	return b, err
}

func (t tables) eachRow(ctx context.Context, query string, use func(), columns ...any) error {
	rows, err := t.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(columns...); err != nil {
			return err
		}
		use()
	}
	return rows.Err()
}

// ledger returns the committed orders by ID.
func (t tables) ledger(ctx context.Context) (map[int64]order, error) {
	orders := make(map[int64]order)
	var first order
	var n int64
	return orders, t.eachRow(ctx, `SELECT id, account, seq, n FROM ledger`, func() {
		for i := range n {
			orders[first.ID+i] = order{first.ID + i, first.Account, first.Seq + i}
		}
	}, &first.ID, &first.Account, &first.Seq, &n)
}

func (t tables) balances(ctx context.Context) (map[int]balance, error) {
	all := make(map[int]balance)
	var account int
	var b balance
	return all, t.eachRow(ctx, `SELECT id, applied, amount FROM balances`, func() { all[account] = b }, &account, &b.Applied, &b.Amount)
}

// hasOtherOwner reports whether a relay in another process than pid is known to hold the lease.
func (t tables) hasOtherOwner(ctx context.Context, r role, pid int) bool {
	var owner string
	err := t.QueryRowContext(ctx, `SELECT owner FROM `+r.table()+`_state`).Scan(&owner)
	return err == nil && owner != "" && !strings.Contains(owner, fmt.Sprintf("/%d/", pid))
}

// unmarked returns the orders that have no mark in the inbox. No run lasts long enough for marks to be trimmed.
func (t tables) unmarked(ctx context.Context, orders []*kgo.Record) ([]*kgo.Record, error) {
	marks := make(map[[2]int64]bool)
	var m [2]int64
	err := t.eachRow(ctx, `SELECT inbox.partition, inbox.offset FROM inbox`, func() { marks[m] = true }, &m[0], &m[1])
	return slices.DeleteFunc(slices.Clone(orders), func(r *kgo.Record) bool { return marks[[2]int64{int64(r.Partition), r.Offset}] }), err
}
