package txnsession_test

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

var errDatabase = errors.New("injected database error")

// fakeDB is a database/sql driver for the statements in two-phase-commit.md.
// It serves one caller at a time, and is its own connector, connection and transaction.
type fakeDB struct {
	tables          // committed
	pending *tables // nil outside a transaction
	// failAt is the step that fails once: a statement, or its first word. With "COMMIT response" or
	// "UPDATE response", the step is applied but returns an error.
	failAt string
	// afterSelect is a value that a late UPDATE stores right after the next SELECT, or nil.
	afterSelect driver.Value
}

type tables struct {
	orders   []string
	prepared driver.Value
}

func (db *fakeDB) Connect(context.Context) (driver.Conn, error) { return db, nil }
func (db *fakeDB) Open(string) (driver.Conn, error)             { return db, nil }
func (db *fakeDB) Driver() driver.Driver                        { return db }
func (*fakeDB) Prepare(string) (driver.Stmt, error)             { return nil, errors.ErrUnsupported }
func (*fakeDB) Close() error                                    { return nil }

func (db *fakeDB) step(name string) error {
	if db.failAt != name {
		return nil
	}
	db.failAt = ""
	return errDatabase
}

func (db *fakeDB) Begin() (driver.Tx, error) {
	if err := db.step("BEGIN"); err != nil {
		return nil, err
	}
	db.pending = &tables{slices.Clone(db.orders), db.prepared}
	return db, nil
}

func (db *fakeDB) Commit() error {
	pending := db.pending
	db.pending = nil
	if err := db.step("COMMIT"); err != nil {
		return err
	}
	db.tables = *pending
	return db.step("COMMIT response")
}

func (db *fakeDB) Rollback() error {
	db.pending = nil
	return nil
}

func (db *fakeDB) ExecContext(_ context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	verb := strings.Fields(query)[0]
	if err := errors.Join(db.step(query), db.step(verb)); err != nil {
		return nil, err
	}
	target := db.pending
	if target == nil {
		target = &db.tables
	}
	switch query {
	case "INSERT INTO orders VALUES ($1)":
		target.orders = append(target.orders, fmt.Sprint(args[0].Value))
	case "UPDATE kafka SET prepared = $1":
		target.prepared = args[0].Value
	case "UPDATE kafka SET prepared = $1 WHERE prepared = $2":
		if target.prepared != args[1].Value {
			return driver.RowsAffected(0), nil
		}
		target.prepared = args[0].Value
	case "UPDATE kafka SET prepared = NULL":
		target.prepared = nil
	default:
		return nil, fmt.Errorf("unknown statement %q", query)
	}
	return driver.RowsAffected(1), db.step(verb + " response")
}

func (db *fakeDB) QueryContext(_ context.Context, query string, _ []driver.NamedValue) (driver.Rows, error) {
	if query != "SELECT prepared FROM kafka FOR UPDATE" {
		return nil, fmt.Errorf("unknown query %q", query)
	}
	row := &oneRow{value: db.prepared}
	if db.afterSelect != nil {
		db.prepared, db.afterSelect = db.afterSelect, nil
	}
	return row, nil
}

type oneRow struct {
	value driver.Value
	read  bool
}

func (*oneRow) Columns() []string { return []string{"prepared"} }
func (*oneRow) Close() error      { return nil }

func (r *oneRow) Next(dest []driver.Value) error {
	if r.read {
		return io.EOF
	}
	dest[0], r.read = r.value, true
	return nil
}
