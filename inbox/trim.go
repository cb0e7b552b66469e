package inbox

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

const (
	trimBatch   = 1000             // the LIMIT in fromLowest
	trimTimeout = 30 * time.Second // for a request or a batch
)

// Trim deletes the group's marks that are older than [KeepFor] and below its committed offsets, or a share
// group's start offsets. It returns their number, also with an error. A [Handler] trims automatically, so
// you need Trim only with TrimEvery(0) or for a group that has stopped. It may run at any time.
//
// nc must be a client of the group's cluster, with DESCRIBE on the group and its topics. Marks are kept
// for a partition without an offset, such as that of a deleted topic. Brokers store a start offset only with
// a later acknowledgement, so the last marks of a share group's idle partition are kept too.
func (b *Box) Trim(ctx context.Context, db *sql.DB, nc *netclient.Client) (int64, error) {
	if err := b.checkWith(db); err != nil {
		return 0, fail("trim", err)
	}
	tc := door.Of(nc)
	if tc == nil {
		return 0, fail("trim", invalidf("the netclient is nil or was not created with netclient.New"))
	}
	return b.trim(ctx, anyOffsets(ctx, tc, b.group), func(ctx context.Context) (outbox.Tx, error) { return db.BeginTx(ctx, nil) })
}

type beginFunc func(context.Context) (outbox.Tx, error)

// trim takes the partitions in the map's random order. So processes rarely meet, and a partition that
// keeps failing starves no other. If two do meet, one finds its batch deleted and moves on.
func (b *Box) trim(ctx context.Context, o offsets, begin beginFunc) (total int64, _ error) {
	for p, below := range o.below {
		for {
			began := time.Now()
			deleted, err := b.trimOldest(ctx, begin, p, below)
			if err != nil {
				return total, fail("trim", fmt.Errorf("partition %d of topic %q: %w", p.index, p.topic, err))
			}
			if b.table.Dialect == sqltext.SQLite { // its writers poll for the lock, and would starve
				wait.Sleep(ctx, time.Since(began))
			}
			if total += deleted; deleted < trimBatch/2 {
				break
			}
		}
	}
	return total, fail("trim", o.err)
}

// A batch looks only at a partition's lowest offsets. Searching all of it for old marks would read a day's
// marks in each pass, and an index on their age would slow every insert.
const (
	inPartition = ` FROM {} WHERE "group" = ? AND topic = ? AND "partition" = ? AND "offset" `
	fromLowest  = ` FROM (SELECT "offset", created` + inPartition + `< ? ORDER BY "offset" LIMIT 1000) lowest WHERE `
)

// isOld compares a mark's age with a number of microseconds, by the database's clock.
var isOld = map[sqltext.Dialect]string{
	sqltext.Postgres: `created <= statement_timestamp() - ?::bigint * interval '1 microsecond'`,
	sqltext.MySQL:    `created <= utc_timestamp(6) - INTERVAL ? MICROSECOND`,
	sqltext.SQLite:   `created <= strftime('%Y-%m-%d %H:%M:%f', 'now', printf('%f seconds', ? / -1e6))`,
}

type statement struct {
	template string
	args     []any
}

// trimStatements returns those of one batch. The last one deletes.
func (b *Box) trimStatements(p partition, below int64) []statement {
	old, age := isOld[b.table.Dialect], b.keepFor.Microseconds()
	if b.table.Dialect == sqltext.MySQL {
		// Under REPEATABLE READ, the DELETE would lock the gap before the partition's first mark, into which
		// the previous partition's marks are inserted. The level can be set only between transactions, and
		// applies to one. With a subquery instead of the variable, MariaDB would scan the whole partition.
		return []statement{
			{`SELECT max("offset") INTO @ktxn_inbox_trim` + fromLowest + old, []any{b.group, p.topic, p.index, below, age}},
			{`COMMIT`, nil},
			{`SET TRANSACTION ISOLATION LEVEL READ COMMITTED`, nil},
			{`DELETE` + inPartition + `<= @ktxn_inbox_trim AND "offset" < ? AND ` + old, []any{b.group, p.topic, p.index, below, age}},
		}
	}
	remove := statement{
		`DELETE` + inPartition + `<= (SELECT max("offset")` + fromLowest + old + `) AND ` + old,
		[]any{b.group, p.topic, p.index, b.group, p.topic, p.index, below, age, age},
	}
	if b.table.Dialect == sqltext.Postgres { // or a frozen process would stop all trimming
		return []statement{{`SET LOCAL idle_in_transaction_session_timeout = '10s'`, nil}, remove}
	}
	return []statement{remove}
}

// trimOldest deletes one batch.
func (b *Box) trimOldest(ctx context.Context, begin beginFunc, p partition, below int64) (deleted int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, trimTimeout)
	defer cancel()
	tx, err := begin(ctx)
	if err != nil {
		return 0, err
	}
	defer func() { _ = tx.Rollback() }()
	for _, s := range b.trimStatements(p, below) {
		if deleted, err = b.exec(ctx, tx, s.template, s.args...); err != nil {
			return 0, err
		}
	}
	return deleted, tx.Commit()
}
