package inbox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
)

// mark identifies a record whose effect is in the database.
type mark struct {
	topic     string
	partition int32
	offset    int64
	hash      int64 // of the record's timestamp, key and value, since a recreated topic reuses offsets
}

func markOf(r *kgo.Record) mark { return mark{r.Topic, r.Partition, r.Offset, hashOf(r)} }

// hashOf tells r from the record that had its offset before the topic was recreated. It is a stored
// format: the first 8 bytes of the SHA-256 of the timestamp in milliseconds, the lengths of key and value
// (-1 for nil), the key and the value. Numbers have 8 bytes, big-endian. Headers are left out, because a
// tracer's hook may rewrite them at each fetch.
func hashOf(r *kgo.Record) int64 {
	var buf [sha256.Size]byte
	head := binary.BigEndian.AppendUint64(buf[:0], uint64(r.Timestamp.UnixMilli()))
	for _, field := range [][]byte{r.Key, r.Value} {
		length := int64(len(field))
		if field == nil {
			length = -1
		}
		head = binary.BigEndian.AppendUint64(head, uint64(length))
	}
	h := sha256.New()
	_, _ = h.Write(head)
	_, _ = h.Write(r.Key)
	_, _ = h.Write(r.Value)
	return int64(binary.BigEndian.Uint64(h.Sum(buf[:0])))
}

// place returns the topic and partition of the mark.
func (m mark) place() partition { return partition{m.topic, m.partition} }

func (m mark) compare(o mark) int {
	return cmp.Or(strings.Compare(m.topic, o.topic), cmp.Compare(m.partition, o.partition), cmp.Compare(m.offset, o.offset), cmp.Compare(m.hash, o.hash))
}

// maxMarks is the most records in a SQL transaction. Their INSERT stays far below MySQL's limits on
// parameters and on the size of a packet.
const maxMarks = 1000

const markColumns = ` INTO {} ("group", topic, "partition", "offset", hash_v1) `

// The statements of PostgreSQL and SQLite take lists as text. So any driver can pass them, and one
// prepared statement serves every number of marks.
const (
	insertSQLite = `INSERT` + markColumns + `SELECT ?, value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?) WHERE true ON CONFLICT DO NOTHING`
	// ON DUPLICATE KEY UPDATE would count existing rows too, on a connection with clientFoundRows.
	insertMySQL = `INSERT IGNORE` + markColumns + `VALUES `
)

// insert adds the marks that do not exist yet, and returns their number. It waits for any transaction
// that has inserted one of them. Topics must be valid names, which need no escaping.
func (b *Box) insert(ctx context.Context, tx outbox.Tx, marks []mark, idleTimeout time.Duration) (int64, error) {
	marks = sorted(marks)
	switch b.table.Dialect {
	case sqltext.Postgres:
		return b.insertOnPostgres(ctx, tx, nil, marks, idleTimeout)
	case sqltext.SQLite:
		return b.exec(ctx, tx, insertSQLite, b.group, asJSON(marks))
	}
	args := make([]any, 0, 5*len(marks))
	for _, m := range marks {
		args = append(args, b.group, m.topic, m.partition, m.offset, m.hash)
	}
	return b.exec(ctx, tx, insertMySQL+sqltext.Repeat(`(?, ?, ?, ?, ?)`, len(marks)), args...)
}

// sorted returns a copy in the order in which to lock marks, or two members with the same records could deadlock.
func sorted(marks []mark) []mark {
	marks = slices.Clone(marks)
	slices.SortFunc(marks, mark.compare)
	return marks
}

var errLastMarkMissing = errors.New("the last mark of a partition is missing")

// insertAfter is insert, but returns errLastMarkMissing unless the expected marks exist. tx must then be rolled
// back, because insertAfter finds out by inserting them: see rule 15 in owntx.go.
func (b *Box) insertAfter(ctx context.Context, tx outbox.Tx, expected, marks []mark, idleTimeout time.Duration) (int64, error) {
	switch {
	case len(expected) == 0:
		return b.insert(ctx, tx, marks, idleTimeout)
	case b.table.Dialect == sqltext.Postgres:
		return b.insertOnPostgres(ctx, tx, expected, sorted(marks), idleTimeout)
	}
	// Concurrent calls that insert the same missing mark can deadlock on MySQL.
	missing, err := b.insert(ctx, tx, expected, 0)
	isDeadlock := sqltext.Matches(err, "Error 1213")
	switch {
	case missing > 0, isDeadlock:
		return 0, errLastMarkMissing
	case err != nil:
		return 0, err
	}
	return b.insert(ctx, tx, marks, idleTimeout)
}

// asJSON returns the marks as a JSON array of [topic, partition, offset, hash]. marks must not be empty.
func asJSON(marks []mark) string {
	var list []byte
	for _, m := range marks {
		list = append(list, ",["...)
		list = strconv.AppendQuote(list, m.topic)
		list = appendItem(list, int64(m.partition))
		list = appendItem(list, m.offset)
		list = appendItem(list, m.hash)
		list = append(list, ']')
	}
	return "[" + string(list[1:]) + "]"
}

// appendItem appends a comma and a number.
func appendItem(list []byte, n int64) []byte { return strconv.AppendInt(append(list, ','), n, 10) }

var errMarksHidden = errors.New("the handler has changed the schema or role, so the transaction cannot reach its marks")

// remove deletes marks that tx has inserted. It takes one at a time, because for a list MySQL may scan the
// table and wait for other members' marks.
func (b *Box) remove(ctx context.Context, tx outbox.Tx, marks []mark) error {
	const remove = `DELETE FROM {} WHERE "group" = ? AND topic = ? AND "partition" = ? AND "offset" = ? AND hash_v1 = ?`
	for _, m := range marks {
		n, err := b.exec(ctx, tx, remove, b.group, m.topic, m.partition, m.offset, m.hash)
		switch {
		case err == nil && n == 0, isMissingOrDenied(err):
			return errMarksHidden
		case err != nil:
			return err
		}
	}
	return nil
}

// renew resets the age of marks, and of any between them in their partition.
func (b *Box) renew(ctx context.Context, tx outbox.Tx, marks []mark) error {
	now := `DEFAULT`
	if b.table.Dialect == sqltext.SQLite {
		now = `strftime('%Y-%m-%d %H:%M:%f', 'now')`
	}
	marks = sorted(marks)
	for len(marks) > 0 {
		first := marks[0]
		n := 1 // the number of marks in first's partition
		for n < len(marks) && marks[n].topic == first.topic && marks[n].partition == first.partition {
			n++
		}
		_, err := b.exec(ctx, tx, `UPDATE {} SET created = `+now+` WHERE "group" = ? AND topic = ? AND "partition" = ? AND "offset" BETWEEN ? AND ?`,
			b.group, first.topic, first.partition, first.offset, marks[n-1].offset)
		if err != nil {
			return err
		}
		marks = marks[n:]
	}
	return nil
}

// exec runs a statement on the Box's table, and returns the number of affected rows.
func (b *Box) exec(ctx context.Context, tx outbox.Tx, template string, args ...any) (int64, error) {
	result, err := tx.ExecContext(ctx, b.table.Expand(template), args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// insertMarks inserts the marks of the first n records, and returns how many of those records are new.
func (c *call) insertMarks(ctx context.Context, tx transaction, n int) (int64, error) {
	expected := c.checks.beforeInsert(c.marks[:n])
	inserted, err := c.handler.box.insertAfter(ctx, tx, expected, c.marks[:n], c.idleTimeout)
	if err == nil && inserted == int64(n) && !c.IsProbe() { // rule 17 in origins.go
		inserted, err = c.insertOrigins(ctx, tx, n)
	}
	return inserted, retriable("mark", err)
}
