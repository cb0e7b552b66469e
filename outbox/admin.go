package outbox

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/sqltext"
)

// FailedRow is a row that a relay has set aside, because Kafka rejects its record.
type FailedRow struct {
	ID    int64
	Topic string
	Key   []byte
	// Failure is the text of the error.
	Failure string
}

// Failed returns up to limit failed rows, the oldest first. A failed row is one that the relay has set
// aside because Kafka rejects its record. Later rows with the same topic and key wait until you call
// [Box.PutBack] or [Box.Discard].
func (b *Box) Failed(ctx context.Context, db *sql.DB, limit int) (failed []FailedRow, err error) {
	err = b.withDB("list failed rows", db, func(s *store) error {
		failed, err = s.failed(ctx, lowestID, limit)
		return err
	})
	return failed, err
}

// failed returns the first failed rows from an ID on. The index of failed rows finds a few quickly, but not in the order
// of their IDs. If there are so many that the query times out, failed reads the table in pages.
func (s *store) failed(ctx context.Context, from int64, limit int) ([]FailedRow, error) {
	if err := checkLimit(limit); err != nil {
		return nil, err
	}
	const columns = `id, topic, "key", failure`
	fields := func(r *FailedRow) []any { return []any{&r.ID, &r.Topic, (*blob)(&r.Key), &r.Failure} }
	rows, err := collect(ctx, s, sqltext.Of(`SELECT `+columns+` FROM {} WHERE failure IS NOT NULL AND id >= ? ORDER BY id LIMIT ?`, from, limit), fields)
	if sqltext.IsTimeout(err) {
		return list(ctx, s, from, limit, columns, sqltext.Of(`failure IS NOT NULL`), fields)
	}
	return rows, err
}

func checkLimit(limit int) error {
	if limit < 1 {
		return invalidf("the limit must be at least 1, not %d", limit)
	}
	return nil
}

// WaitingRow is a row that has not been sent.
type WaitingRow struct {
	ID         int64
	Key, Value []byte
}

// Waiting returns up to limit rows for a topic, the oldest first, including failed ones. Use it to see what
// waits for a topic that [Relay.Status] names.
func (b *Box) Waiting(ctx context.Context, db *sql.DB, topic string, limit int) (waiting []WaitingRow, err error) {
	err = b.withDB("list waiting rows", db, func(s *store) error {
		if err := checkLimit(limit); err != nil {
			return err
		}
		waiting, err = list(ctx, s, lowestID, limit, `id, "key", "value"`, sqltext.Of(`topic = ?`, topic), func(r *WaitingRow) []any {
			return []any{&r.ID, (*blob)(&r.Key), (*blob)(&r.Value)}
		})
		return err
	})
	return waiting, err
}

// DiscardTopic deletes all rows for a topic, such as a misspelled one, and returns their number. Their
// records are never sent, unless a relay is sending them already. It deletes a few hundred at a time, so
// call it again after an error.
func (b *Box) DiscardTopic(ctx context.Context, db *sql.DB, topic string) (discarded int64, err error) {
	err = b.withDB("discard topic", db, func(s *store) error {
		if !request.IsValidTopic(topic) { // MySQL would ignore trailing spaces
			return invalidf("%.300q is not the name of a topic", topic)
		}
		return s.eachPage(ctx, lowestID, func(page sqltext.Statement) (bool, error) {
			rows, err := collect(ctx, s, s.where(`id, nonce`, page.Add(` AND topic = ? ORDER BY id`, topic)), func(r *rowID) []any {
				return []any{&r.id, &r.nonce}
			})
			for some := range slices.Chunk(rows, maxListed) {
				deleteSome := func(conn *sql.Conn) error { return s.deleteRows(ctx, conn, some, maxListed) }
				if err := s.onConn(ctx, deleteSome); err != nil {
					return false, err
				}
				discarded += int64(len(some))
			}
			return true, err
		})
	})
	return discarded, err
}

// PutBack makes the relay send failed rows again, each before the rows that wait for it. Fix the cause
// first, or they fail again. Without IDs, it puts back all that have failed.
//
// The rows are changed one at a time. If an ID does not belong to a failed row, PutBack continues with the
// others and returns [ErrNotFailed].
func (b *Box) PutBack(ctx context.Context, db *sql.DB, ids ...int64) error {
	return b.withDB("put back", db, func(s *store) error {
		if len(ids) == 0 {
			return s.putBackAll(ctx)
		}
		return s.changeFailed(ctx, putBack, ids)
	})
}

const putBack = `UPDATE {} SET failure = NULL WHERE failure IS NOT NULL`

// putBackAll changes each row by its id. For a single UPDATE, MySQL may scan the table, and then waits for
// every writer that has added a row, while it locks out the relay.
func (s *store) putBackAll(ctx context.Context) error {
	from := int64(lowestID)
	for {
		rows, err := s.failed(ctx, from, 1000)
		if err != nil || len(rows) == 0 {
			return err
		}
		for _, r := range rows {
			// Another caller may have been faster.
			if err := s.changeFailed(ctx, putBack, []int64{r.ID}); err != nil && !errors.Is(err, ErrNotFailed) {
				return err
			}
			from = r.ID + 1
		}
	}
}

// Discard deletes failed rows, so their records are never sent. The relay then continues with the later
// rows that have the same topic and key. Without IDs, Discard does nothing. Its errors are like those of
// [Box.PutBack].
func (b *Box) Discard(ctx context.Context, db *sql.DB, ids ...int64) error {
	return b.withDB("discard", db, func(s *store) error {
		return s.changeFailed(ctx, `DELETE FROM {} WHERE failure IS NOT NULL`, ids)
	})
}

// changeFailed runs an UPDATE or DELETE of failed rows once for each ID. It returns ErrNotFailed with the IDs for which
// the statement has changed no row.
func (s *store) changeFailed(ctx context.Context, template string, ids []int64) error {
	var others []int64
	for _, id := range ids {
		changed, err := s.exec(ctx, template+` AND id = ?`, id)
		if err != nil {
			return fmt.Errorf("row %d: %w", id, err)
		}
		if !changed {
			others = append(others, id)
		}
	}
	if len(others) > 0 {
		return fmt.Errorf("%w: %d", ErrNotFailed, others)
	}
	return nil
}

// Reset makes the outbox forget its receipts and its relay's name. Use it after [ErrReceiptsLost], or to
// move to another name or cluster. The next relay sends every row in the table, so a row that was sent but
// not yet deleted becomes a duplicate. To avoid duplicates, stop the relays while the table is empty.
//
// Always stop the relays before you call Reset. A running relay would continue under its old name.
func (b *Box) Reset(ctx context.Context, db *sql.DB) error {
	return b.withDB("reset", db, func(s *store) error {
		changed, err := s.exec(ctx, `UPDATE {_state} SET box = ?, name = '', batch = 0, "position" = ?, owner = '' WHERE id = 1`, rand.Text(), unpositioned)
		if err == nil && !changed {
			return s.missingState()
		}
		return err
	})
}
