package outbox

import (
	"context"
	"database/sql"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// row is a selected row of the outbox.
type row struct {
	rowID
	topic  string // a copy of record.Topic, which the producer may change
	record kgo.Record
	size   int   // the bytes in its key, value and headers
	err    error // why the row cannot be sent: it cannot be decoded, was rejected, or is held back
}

// head is a row without its record.
//
// Add stores the hash of each record's topic and key in the column key_hash, by which a relay finds the rows that wait
// behind a failed row. Only selectHeads reads that column. pollRows, which runs only while no row is known to wait,
// leaves keyHash at 0.
type head struct {
	id       int64
	keyHash  int64 // the row's key_hash, or 0 if the head is from pollRows
	topic    string
	isFailed bool // the row has been set aside
	waits    bool // the row waits for its key or its topic; set by sortOut
}

// selection is the result of selectRows.
type selection struct {
	rows      []row
	size      int  // the total size of rows
	isFull    bool // the selection has stopped at a limit or at a failed row, so more rows may follow
	hasFailed bool // the selection has stopped before a failed row
}

// fewRows is the number of rows below which a batch counts as small. A selection that exceeds it suggests a backlog.
const fewRows = 256

var errStateChanged = errors.New("the state is not what this relay has left: it was restored, failed over or reset, or another relay is working")

// withBatch returns a query for the lowest IDs, whose first column is the state's batch (rule 7 in relay.go).
func (s *store) withBatch(at progress, columns string, condition sqltext.Statement, limit int) sqltext.Statement {
	st := s.lowest(`coalesce((SELECT batch FROM {_state} WHERE id = 1 AND box = ?), -1), `+columns, condition, limit)
	st.Args = slices.Insert(st.Args, 0, any(at.box))
	return st
}

// selectRows returns the rows with the lowest IDs that meet a condition. It stops before the first failed row, and at
// maxRows or maxBytes. The first row may exceed maxBytes.
func (s *store) selectRows(ctx context.Context, at progress, condition sqltext.Statement, maxRows, maxBytes int) (sel selection, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var scanner rowScanner
	st := s.withBatch(at, `failure, id, nonce, topic, "key", "value", headers, "partition", "timestamp"`, condition, maxRows)
	err := s.query(ctx, st, func(rows *sql.Rows) error {
		r, batch, isFailed, err := scanner.scan(rows)
		exceedsBytes := len(sel.rows) > 0 && sel.size+r.size > maxBytes
		switch {
		case err != nil:
			return err
		case batch != at.batch: // after a failover, these rows may have been sent
			return errStateChanged
		case isFailed || exceedsBytes:
			sel.isFull = true
			sel.hasFailed = isFailed
			if !isFailed && s.table.Dialect != sqltext.SQLite {
				cancel() // Close would read the rest, which may be gigabytes
			}
			return errEnough
		}
		if len(sel.rows) == fewRows { // there is a backlog
			sel.rows = slices.Grow(sel.rows, maxRows-fewRows)
		}
		sel.rows = append(sel.rows, r)
		sel.size += r.size
		sel.isFull = len(sel.rows) == maxRows
		return nil
	})
	return sel, err
}

// selectHeads returns the heads of up to limit rows that meet a condition, those with the lowest IDs.
func (s *store) selectHeads(ctx context.Context, at progress, condition sqltext.Statement, limit int) (heads []head, _ error) {
	var batch, failureLength, id, keyHash integer
	var topic string
	columns := []any{&batch, &failureLength, &id, &keyHash, &topic}
	err := s.query(ctx, s.withBatch(at, `length(failure), id, key_hash, topic`, condition, limit), func(rows *sql.Rows) error {
		if err := rows.Scan(columns...); err != nil {
			return err
		}
		if batch.Int64 != at.batch {
			return errStateChanged
		}
		heads = append(heads, head{id: id.Int64, keyHash: keyHash.Int64, topic: topic, isFailed: failureLength.Valid})
		return nil
	})
	return heads, err
}

// headsOf returns the heads of the rows with the given IDs, omitting those that do not exist.
func (s *store) headsOf(ctx context.Context, at progress, ids []int64) ([]head, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	return s.selectHeads(ctx, at, s.among(ids), len(ids))
}

// hasRow reports whether there is a row in a gap, a range of IDs at which a row may yet commit.
//
// A joined gap spans several gaps and the rows between them, which wait behind a failed key or for a skipped topic.
// Such rows do not count, or every check would take them for new ones.
func (s *store) hasRow(ctx context.Context, g gap, skippedTopics []string, hasFailedKeys bool) (bool, error) {
	condition := s.inRange(g.idRange)
	if g.isJoined && hasFailedKeys {
		condition.Template += ` AND ` + s.hasNoFailedKey()
	}
	if g.isJoined && len(skippedTopics) > 0 {
		condition.Template += ` AND topic NOT IN (` + sqltext.Repeat("?", len(skippedTopics)) + `)`
		for _, name := range skippedTopics {
			condition.Args = append(condition.Args, name)
		}
	}
	// MariaDB scans past the end of a range until it meets a live row. Upward, that is every row that has
	// been deleted since the oldest snapshot.
	condition.Template += ` ORDER BY id DESC LIMIT 1`
	ids, err := column[int64](ctx, s, s.where(`id`, condition))
	return len(ids) > 0, err
}

// firstTopics returns the topics of at least the first n rows from an ID on.
func (s *store) firstTopics(ctx context.Context, from int64, n int) (topics []string, _ error) {
	err := s.eachPage(ctx, from, func(page sqltext.Statement) (bool, error) {
		found, err := column[string](ctx, s, s.where(`DISTINCT topic`, page))
		topics = append(topics, found...)
		n -= pageRows
		return n > 0, err
	})
	slices.Sort(topics)
	return slices.Compact(topics), err
}
