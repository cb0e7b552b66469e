package outbox

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// Dialect is a kind of database.
type Dialect uint8

// The dialects.
const (
	Postgres = Dialect(sqltext.Postgres) // 13 or later
	MySQL    = Dialect(sqltext.MySQL)    // 8.0.13 or later, and MariaDB 10.3 or later
	SQLite   = Dialect(sqltext.SQLite)   // 3.38 or later
)

// String returns the name of the database.
func (d Dialect) String() string {
	switch d {
	case Postgres:
		return "PostgreSQL"
	case MySQL:
		return "MySQL"
	case SQLite:
		return "SQLite"
	}
	return fmt.Sprintf("Dialect(%d)", uint8(d))
}

// Box describes an outbox: a table of records to send, and a table with the relay's state. It holds no
// connection and is safe for concurrent use.
type Box struct {
	table      sqltext.Table
	propagator Propagator
	err        error // why the arguments of New were invalid, or nil
}

// Opt is an option for New. If one is given twice, the last one wins.
type Opt interface{ apply(*boxConfig) }

type opt func(*boxConfig)

func (o opt) apply(c *boxConfig) { o(c) }

type boxConfig struct {
	table      string
	propagator Propagator
}

// Table sets the name of the table, which may be qualified, as in "shop.events". The default is "outbox".
// The relay's state is in a table with the suffix "_state". The name is quoted, so its case matters.
func Table(name string) Opt { return opt(func(c *boxConfig) { c.table = name }) }

// Propagator carries a trace through the table, in a record's headers. The plugin of
// github.com/ktxn/ktxn/plugin/ktxnotel is one.
type Propagator interface {
	// InjectTrace adds the trace of ctx to the headers of r, which is a copy.
	InjectTrace(ctx context.Context, r *kgo.Record)
	// ExtractTrace returns ctx with the trace in the headers of r.
	ExtractTrace(ctx context.Context, r *kgo.Record) context.Context
}

// Propagate makes Add store the current trace in each record's headers, so that the relay can produce
// the record in the same trace. Add takes the trace from the record's Context if that is set, and
// otherwise from its ctx argument.
//
// A relay can read stored traces without this option: it then uses the first of its netclient's hooks
// that is a [Propagator], if any.
func Propagate(p Propagator) Opt { return opt(func(c *boxConfig) { c.propagator = p }) }

// New returns an outbox. It does no I/O. If the dialect or an option is invalid, [Box.Err] and every
// other method return the error.
func New(d Dialect, opts ...Opt) *Box {
	cfg := boxConfig{table: "outbox"}
	for i, o := range opts {
		if o == nil {
			return &Box{err: invalidf("option %d is nil", i+1)}
		}
		o.apply(&cfg)
	}
	table, err := sqltext.ParseTable(sqltext.Dialect(d), cfg.table)
	if err != nil {
		return &Box{err: invalidf("%w", err)}
	}
	return &Box{table: table, propagator: cfg.propagator}
}

// Err returns an error that wraps [ErrInvalid] if the arguments of New were invalid.
func (b *Box) Err() error { return fail("new", b.check()) }

// check returns an error unless New has created the Box from valid arguments.
func (b *Box) check() error {
	switch {
	case b != nil && b.err != nil:
		return b.err
	case b == nil || b.table.Dialect == 0:
		return invalidf("the Box was not created by New")
	}
	return nil
}

// withDB checks the Box and db, and then runs call with a store for them. It wraps any error in an *Error for op.
func (b *Box) withDB(op string, db *sql.DB, call func(*store) error) error {
	if err := b.check(); err != nil {
		return fail(op, err)
	}
	if db == nil {
		return fail(op, invalidf("the database is nil"))
	}
	return fail(op, call(&store{db: db, table: b.table}))
}
