package inbox

import (
	"context"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/outbox"
)

// postgresInsert is the shape of PostgreSQL's INSERT of marks. To save round trips, that statement also checks
// the expected marks, and sets the idle timeout until the transaction ends.
type postgresInsert struct {
	// expected and marks say how many expected and new marks there are: 0, 1, or 2 for any larger number.
	expected, marks int
	idleTimeout     time.Duration
}

// A count of 0 means either that all marks exist, or that an expected one was missing. A setting tells which.
const (
	noteMissing = `set_config('ktxn.last_mark', 'missing', true)`
	wasMissing  = `SELECT WHERE current_setting('ktxn.last_mark', true) = 'missing'`
)

// template returns the statement. Its parameters are those of the expected marks, followed by those of the new ones.
func (s postgresInsert) template() string {
	insert := [...]string{
		// With Concurrency, each call has one mark. PostgreSQL would plan the statement for lists each time.
		1: `INSERT` + markColumns + `SELECT ?::text, ?::text, ?::integer, ?::bigint, ?::bigint`,
		2: `INSERT` + markColumns + `SELECT ?::text, m.* FROM unnest(string_to_array(?, ','), ` +
			`string_to_array(?, ',')::integer[], string_to_array(?, ',')::bigint[], string_to_array(?, ',')::bigint[]) m`,
	}
	text := insert[s.marks] + ` WHERE true`
	if s.idleTimeout > 0 {
		millis := strconv.FormatInt(max(s.idleTimeout.Milliseconds(), 1), 10)
		text += ` AND (SELECT set_config('idle_in_transaction_session_timeout', '` + millis + `', true)) IS NOT NULL`
	}
	if s.expected > 0 {
		text = `WITH missing AS (` + insert[s.expected] + ` ON CONFLICT DO NOTHING RETURNING ` + noteMissing + `) ` + text + ` AND NOT EXISTS (TABLE missing)`
	}
	return text + ` ON CONFLICT DO NOTHING`
}

// insertOnPostgres does the work of insertAfter on PostgreSQL. marks must be sorted.
func (b *Box) insertOnPostgres(ctx context.Context, tx outbox.Tx, expected, marks []mark, idleTimeout time.Duration) (int64, error) {
	shape := postgresInsert{expected: min(len(expected), 2), marks: min(len(marks), 2), idleTimeout: idleTimeout}
	statement, ok := b.inserts.Load(shape)
	if !ok {
		statement, _ = b.inserts.LoadOrStore(shape, b.table.Expand(shape.template()))
	}
	args := b.appendPostgresArgs(make([]any, 0, 10), expected)
	args = b.appendPostgresArgs(args, marks)
	result, err := tx.ExecContext(ctx, statement.(string), args...)
	if err != nil {
		return 0, err
	}
	inserted, err := result.RowsAffected()
	if err != nil || inserted != 0 || len(expected) == 0 {
		return inserted, err
	}
	missing, err := b.exec(ctx, tx, wasMissing)
	if err != nil {
		return 0, err
	}
	if missing > 0 {
		return 0, errLastMarkMissing
	}
	return 0, nil
}

// appendPostgresArgs appends the group and the four columns of the marks. For several marks, each column is one
// comma-separated list.
func (b *Box) appendPostgresArgs(args []any, marks []mark) []any {
	switch len(marks) {
	case 0:
		return args
	case 1:
		return append(args, b.group, marks[0].topic, marks[0].partition, marks[0].offset, marks[0].hash)
	}
	var topics, partitions, offsets, hashes []byte
	for _, m := range marks {
		topics = append(topics, ',')
		topics = append(topics, m.topic...)
		partitions = appendItem(partitions, int64(m.partition))
		offsets = appendItem(offsets, m.offset)
		hashes = appendItem(hashes, m.hash)
	}
	return append(args, b.group, string(topics[1:]), string(partitions[1:]), string(offsets[1:]), string(hashes[1:]))
}
