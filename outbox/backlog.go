package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
)

// Backlog describes the rows of an outbox.
type Backlog struct {
	// Rows is the number of rows waiting to be sent, including those behind a failed row.
	Rows int64 `json:"rows"`
	// Failed is the number of rows that the relay has set aside. See [Box.Failed].
	Failed int64 `json:"failed"`
	// OldestAge is the time since the oldest waiting row was added, by the database's clock, or 0.
	OldestAge time.Duration `json:"oldest_age"`
}

// Backlog counts the rows in the outbox. It reads the whole table, so for frequent checks use the recent
// count in [Relay.Status].
func (b *Box) Backlog(ctx context.Context, db *sql.DB) (backlog Backlog, err error) {
	err = b.withDB("count rows", db, func(s *store) error {
		c, err := s.count(ctx, false)
		backlog = c.Backlog
		return err
	})
	return backlog, err
}

// secondsSince has the expression for the age of a time.
var secondsSince = map[sqltext.Dialect]string{
	sqltext.Postgres: `extract(epoch FROM statement_timestamp() - %s)::float8`,
	sqltext.MySQL:    `timestampdiff(MICROSECOND, %s, utc_timestamp(6)) / 1e6`,
	sqltext.SQLite:   `(julianday('now') - julianday(%s)) * 86400`,
}

// census is a count of the table.
type census struct {
	Backlog
	firstIDs map[string]int64 // the lowest ID of each topic, among the rows that have not failed
}

// count counts the table, in pages. With skipsFailedKeys, firstIDs also leaves out the rows that wait for a failed one.
// That makes the query for each page read all failed rows.
func (s *store) count(ctx context.Context, skipsFailedKeys bool) (census, error) {
	isReady := `failure IS NULL`
	if skipsFailedKeys {
		isReady += ` AND ` + s.hasNoFailedKey()
	}
	age := fmt.Sprintf(secondsSince[s.table.Dialect], `min(CASE WHEN failure IS NULL THEN created END)`)
	columns := `count(failure), count(*) - count(failure), ` + age + `, min(CASE WHEN ` + isReady + ` THEN id END), topic`
	c := census{firstIDs: make(map[string]int64)}
	err := s.eachPage(ctx, lowestID, func(page sqltext.Statement) (bool, error) {
		before := c.Backlog
		page.Template += ` GROUP BY topic`
		err := s.query(ctx, s.where(columns, page), c.scan)
		if err != nil { // the page may be tried again
			c.Backlog = before
		}
		return true, err
	})
	return c, err
}

// scan adds the counts of one topic in one page.
func (c *census) scan(rows *sql.Rows) error {
	var failed, waiting int64
	var seconds sql.NullFloat64
	var first sql.NullInt64
	var topic string
	if err := rows.Scan(&failed, &waiting, &seconds, &first, &topic); err != nil {
		return err
	}
	c.Failed += failed
	c.Rows += waiting
	c.OldestAge = max(c.OldestAge, time.Duration(seconds.Float64*float64(time.Second)))
	if _, ok := c.firstIDs[topic]; !ok && first.Valid {
		c.firstIDs[topic] = first.Int64
	}
	return nil
}

const countInterval = 5 * time.Second

// keepCounting updates the backlog until ctx is done. Only the active relay does so, and for at most a
// twentieth of the time: counting is slowest during an outage, when the database can least afford it.
func (w *worker) keepCounting(ctx context.Context) {
	var failed int64 // the number of failed rows in the last count
	for {
		began := time.Now()
		bounded, cancel := context.WithTimeout(ctx, w.cfg.timeout)
		skipsFailedKeys := 0 < failed && failed <= pageRows
		c, err := w.store.count(bounded, skipsFailedKeys)
		cancel()
		firstIDs := slices.Collect(maps.Values(c.firstIDs))
		w.counted.Store(&firstIDs)
		delay := max(countInterval, min(20*time.Since(began), time.Minute))
		failed = c.Failed
		switch {
		case err == nil:
			w.update(func() {
				w.health.backlog = new(c.Backlog)
				if w.health.setAsideAt.Before(began) {
					w.health.setAsideAt = time.Time{}
				}
			})
		case ctx.Err() == nil:
			w.report(Failure{Err: w.fail(opCount, err), Backoff: delay})
		}
		if !wait.Sleep(ctx, delay) {
			return
		}
		w.store.isolation.isKnown.Store(false) // the default may have been changed
	}
}
