package plantest_test

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// The relay takes over a table in which every other ID is gone, so only a proof can spare it those gaps.
func TestPollDoesNotReadWhatElseIsInTheTable(t *testing.T) {
	const rows = 50_000
	for name, c := range map[string]struct {
		change  string
		waiting int64
	}{
		"rows for a missing topic": {`UPDATE outbox SET topic = 'missing'`, rows / 2},
		"rows behind a failed one": {`UPDATE outbox SET key_hash = 0, failure = CASE id WHEN 1 THEN 'too large' END`, rows/2 - 1},
		"deleted rows":             {`DELETE FROM outbox`, 0},
	} {
		t.Run(name, func(t *testing.T) {
			d := dbtest.New(t, dbtest.Postgres)
			db, box := d.Open(t), outbox.New(outbox.Postgres)
			require.NoError(t, box.Migrate(t.Context(), db))
			backup, err := db.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
			require.NoError(t, err)
			defer func() { _ = backup.Rollback() }()
			require.NoError(t, backup.QueryRowContext(t.Context(), `SELECT count(*) FROM outbox`).Scan(new(int)))
			exec := func(statement string) {
				_, err := db.ExecContext(t.Context(), statement)
				require.NoError(t, err)
			}
			exec(fmt.Sprintf(insert, rows) + `; DELETE FROM outbox WHERE id % 2 = 0; ` + c.change)
			exec(fmt.Sprintf(insert, 1))

			log := new(planLog)
			logged := log.open(t, d)
			defer startRelay(t, box, logged)()
			log.await(t, isDelete, 1)
			backlog, err := box.Backlog(t.Context(), logged)
			require.NoError(t, err)
			require.Equal(t, c.waiting, backlog.Rows)
			log.requireBounded(t)

			log.await(t, isSelect, len(log.matching(isSelect))+4)
			log.reset()
			exec(fmt.Sprintf(insert, 1))
			log.await(t, isDelete, 1)
			for _, p := range log.matching(func(p plan) bool { return isSelect(p) || strings.Contains(p.Statement, "DESC") }) {
				require.Less(t, p.Plan.PagesHit+p.Plan.PagesRead, 300, "%+v", p)
			}
		})
	}
}
