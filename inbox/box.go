package inbox

import (
	"database/sql"
	"math"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
)

// Box describes the inbox of one group, and names the table that holds the group's marks. Several groups
// may share a table. A Box holds no connection and is safe for concurrent use.
type Box struct {
	config
	table sqltext.Table
	group string
	err   error // why the arguments of New were invalid, or nil

	inserts *sync.Map // caches the text of PostgreSQL's INSERT for each postgresInsert
}

// Opt is an option for New. If one is given twice, the last one wins.
type Opt interface{ apply(*config) }

type opt func(*config)

func (o opt) apply(c *config) { o(c) }

type config struct {
	tableName      string
	keepFor        time.Duration
	trimEvery      time.Duration
	idleTimeout    time.Duration
	hasIdleTimeout bool // IdleTimeout was given, so the default does not apply

	batchesAtAnyIsolation bool
}

// Table sets the name of the table, which may be qualified, as in "shop.marks". The default is "inbox".
// The name is quoted, so its case matters.
func Table(name string) Opt { return opt(func(c *config) { c.tableName = name }) }

// KeepFor sets how long a mark is kept after its record was last delivered. The default is 24 hours. The
// mark of a record that the group has not committed is kept whatever its age.
//
// Choose a time that covers any rewind of the group. If the group returns to records whose marks were
// trimmed, because you rewind it or its offsets expire, Run ends with [ErrTrimmed]. A process that wakes
// up after being frozen for longer than KeepFor can repeat effects.
func KeepFor(d time.Duration) Opt { return opt(func(c *config) { c.keepFor = d }) }

// TrimEvery sets how often, on average, a [Handler] deletes old marks. The default is a minute. With 0,
// the handler deletes none, and you must call [Box.Trim] yourself.
func TrimEvery(d time.Duration) Opt { return opt(func(c *config) { c.trimEvery = d }) }

// IdleTimeout sets how long a SQL transaction of a [Handler] may wait between two statements before
// PostgreSQL closes its connection. Otherwise a frozen process would keep its locks, and block the member
// that takes over its records. Raise the timeout if your function waits longer for another service.
//
// The default is half of the loop's RetryFor or HandlerTimeout, whichever is longer. With the loop's
// defaults, that is 30 s. With 0, the connection's own idle_in_transaction_session_timeout applies.
//
// Other databases have no such setting for a single transaction, so the option is invalid there. Give the
// inbox's connections an idle_transaction_timeout on MariaDB, or a wait_timeout on MySQL.
func IdleTimeout(d time.Duration) Opt {
	return opt(func(c *config) {
		c.idleTimeout = d
		c.hasIdleTimeout = true
	})
}

// BatchAtAnyIsolation lets records share a SQL transaction on MySQL and MariaDB even if they then share a
// snapshot. It changes nothing on other databases.
//
// Without it, each record gets its own transaction unless the level is READ COMMITTED or below. That is
// slower, but at InnoDB's default level a record would otherwise miss what others have committed since the
// batch's first plain SELECT. A function that locks a row and then counts others could sell a seat twice.
//
// The option is safe if your function only writes, or reads only with FOR UPDATE or FOR SHARE, which MariaDB
// calls LOCK IN SHARE MODE.
func BatchAtAnyIsolation() Opt { return opt(func(c *config) { c.batchesAtAnyIsolation = true }) }

const (
	maxGroup       = 255 // MySQL's INSERT IGNORE would cut a longer name, and two groups could share marks
	maxIdleTimeout = math.MaxInt32 * time.Millisecond
)

// New returns the inbox of a consumer group or share group, whose name may have up to 255 bytes. It does
// no I/O. If an argument is invalid, [Box.Err] and every other method return the error.
func New(d outbox.Dialect, group string, opts ...Opt) *Box {
	cfg := config{tableName: "inbox", keepFor: 24 * time.Hour, trimEvery: time.Minute}
	for i, o := range opts {
		if o == nil {
			return &Box{err: invalidf("option %d is nil", i+1)}
		}
		o.apply(&cfg)
	}
	table, err := sqltext.ParseTable(sqltext.Dialect(d), cfg.tableName)
	switch {
	case err != nil:
		err = invalidf("%w", err)
	case group == "" || len(group) > maxGroup || !isText(group):
		err = invalidf("group name %.300q must have 1 to %d bytes of UTF-8, without NUL", group, maxGroup)
	case cfg.keepFor < 0:
		err = invalidf("KeepFor(%v) is negative", cfg.keepFor)
	case cfg.trimEvery < 0:
		err = invalidf("TrimEvery(%v) is negative", cfg.trimEvery)
	case cfg.idleTimeout < 0 || cfg.idleTimeout > maxIdleTimeout:
		err = invalidf("IdleTimeout(%v) must be between 0 and 24 days", cfg.idleTimeout)
	case cfg.idleTimeout > 0 && d != outbox.Postgres:
		err = invalidf("IdleTimeout needs PostgreSQL: give the connections an idle_transaction_timeout on MariaDB, or a wait_timeout on MySQL")
	}
	return &Box{config: cfg, table: table, group: group, err: err, inserts: new(sync.Map)}
}

// isText reports whether s is valid UTF-8 without NUL, and so fits a text column.
func isText(s string) bool { return utf8.ValidString(s) && !strings.Contains(s, "\x00") }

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

// checkWith is like check, but also rejects a nil database.
func (b *Box) checkWith(db *sql.DB) error {
	if err := b.check(); err != nil {
		return err
	}
	if db == nil {
		return invalidf("the database is nil")
	}
	return nil
}
