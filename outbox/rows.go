package outbox

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// row is a selected row of the outbox.
type row struct {
	rowID
	topic  string // the producer may change the record's
	record kgo.Record
	size   int
	err    error // why the row cannot be decoded
}

// rowQuery says which rows to select.
type rowQuery struct {
	at                progress
	maxRows, maxBytes int
	skippedTopics     []string
	// skipsFailed leaves out failed rows and those that wait for them. That costs a lookup for each
	// row, so it is set only once a query without it has met a failed row.
	skipsFailed bool
}

// selection is the result of a query.
type selection struct {
	rows      []row
	size      int
	isFull    bool // more rows may be waiting
	hasFailed bool // the rows end at a failed one
}

const fewRows = 256

var errStateChanged = errors.New("the state is not what this relay has left: it was restored, failed over or reset, or another relay is working")

// selectRows returns the rows with the lowest ids. A cursor would skip those that commit late (rule 1).
func (s *store) selectRows(ctx context.Context, q rowQuery) (sel selection, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	template, args := s.selectStatement(q)
	rows, err := s.db.QueryContext(ctx, s.table.Expand(template), args...)
	if err != nil {
		return sel, err
	}
	defer rows.Close()
	var scanner rowScanner
	for rows.Next() {
		r, batch, isFailed, err := scanner.scan(rows)
		switch {
		case err != nil:
			return sel, err
		case batch != q.at.batch: // after a failover, these rows may have been sent (rule 7)
			return sel, errStateChanged
		case isFailed || len(sel.rows) > 0 && sel.size+r.size > q.maxBytes:
			sel.isFull, sel.hasFailed = true, isFailed
			if !isFailed && s.table.Dialect != sqltext.SQLite {
				cancel() // Close would read the rest, which may be gigabytes
			}
			return sel, nil
		}
		if len(sel.rows) == fewRows { // there is a backlog
			sel.rows = slices.Grow(sel.rows, q.maxRows-fewRows)
		}
		sel.rows, sel.size = append(sel.rows, r), sel.size+r.size
	}
	sel.isFull = len(sel.rows) == q.maxRows
	return sel, rows.Err()
}

func (s *store) selectStatement(q rowQuery) (template string, args []any) {
	template = `SELECT coalesce((SELECT batch FROM {_state} WHERE id = 1 AND box = ?), -1), failure,
		id, nonce, topic, "key", "value", headers, "partition", "timestamp" FROM {}`
	args = append(args, q.at.box)
	var conditions []string
	failed, topic, limit := `failure IS NOT NULL`, `topic`, `?`
	switch s.table.Dialect {
	case sqltext.MySQL:
		template += ` FORCE INDEX (PRIMARY)`
	case sqltext.Postgres:
		// The statistics describe the table before the backlog: nearly empty, or with only failed or skipped rows.
		// The planner would conclude that it needs all rows anyway, and scan and sort them for each batch. For
		// values that it cannot see, it assumes that few rows have failed, few are skipped, and a tenth is needed.
		failed += ` AND key_hash BETWEEN (SELECT -9223372036854775808) AND (SELECT 9223372036854775807)`
		topic, limit = `topic || ''`, `(SELECT ?::bigint)`
		conditions, args = append(conditions, planEachTime), append(args, true)
	}
	if q.skipsFailed {
		conditions = append(conditions, `key_hash NOT IN (SELECT key_hash FROM {} WHERE `+failed+`)`)
	}
	if len(q.skippedTopics) > 0 {
		conditions = append(conditions, topic+` NOT IN (`+sqltext.Repeat("?", len(q.skippedTopics))+`)`)
		for _, name := range q.skippedTopics {
			args = append(args, name)
		}
	}
	if len(conditions) > 0 {
		template += ` WHERE ` + strings.Join(conditions, ` AND `)
	}
	return template + ` ORDER BY id LIMIT ` + limit, append(args, q.maxRows)
}

// planEachTime is a condition for PostgreSQL, whose parameter is true. Without it, a prepared statement keeps
// the sequential scan that was best for an empty table, until autovacuum has noticed a backlog. The subquery
// never runs. It only makes a generic plan look more expensive than one for the actual parameters, which omits
// it. Setting plan_cache_mode instead would take a transaction (rule 10), or change the caller's connections.
const planEachTime = `(? OR (SELECT count(*) FROM generate_series(1, 1000000000)) = 0)`

// firstTopics returns the topics of the rows with the lowest ids.
func (s *store) firstTopics(ctx context.Context, limit int) ([]string, error) {
	return column[string](ctx, s, `SELECT DISTINCT topic FROM (SELECT topic FROM {} ORDER BY id LIMIT ?) AS lowest`, limit)
}
