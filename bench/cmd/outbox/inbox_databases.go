package main

import (
	"context"
	"database/sql"
	"fmt"

	_ "modernc.org/sqlite" // for dbtest and sql.Open

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// inboxDatabaseRows returns a short row with one statement per record for each database. InnoDB gets two, because
// the inbox does not batch at its default isolation level.
func inboxDatabaseRows(scale float64) (rows []row) {
	add := func(kind dbtest.Kind, suffix string, level sql.IsolationLevel, records int) {
		plain := consumer{records: int(float64(records) * scale), isolation: level}
		marked := plain
		marked.hasInbox = true
		rows = append(rows, row{
			name: "inbox-on/" + string(kind) + suffix, title: fmt.Sprintf("inbox on %s, isolation level %s", kind, level),
			peer: "no inbox", metric: result.Rate, trials: [2]side{marked, plain}, database: kind,
		})
	}
	for _, kind := range dbtest.Kinds() {
		if kind.Dialect() == outbox.MySQL {
			add(kind, "", sql.LevelDefault, 1000)
			add(kind, "-rc", sql.LevelReadCommitted, 4000)
		} else {
			add(kind, "", sql.LevelDefault, 8000)
		}
	}
	return rows
}

// run is like trial.run, but works on every database.
func (c consumer) run(ctx context.Context, s *servers, profile string) (worker.Sample, error) {
	for _, table := range []string{"bills", "inbox"} {
		if _, err := s.db.ExecContext(ctx, `DROP TABLE IF EXISTS `+table); err != nil {
			return worker.Sample{}, err
		}
	}
	return trial(c.trial).runFor(ctx, s, profile, trialTimeout)
}
