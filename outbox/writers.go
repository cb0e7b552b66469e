package outbox

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
)

// writers proves on PostgreSQL that no row up to some ID can still commit. An INSERT locks the table before
// it takes an ID, and keeps the lock until its transaction has ended. So once a row is visible, each lower
// ID is final or belongs to a holder of that lock. When those holders have ended, all are final.
//
// A snapshot's xmin would be no proof: a transaction can take a row's ID before it has an ID itself. It
// would also wait for transactions that never touch the outbox.
//
// SQLite has one writer at a time, so a visible row is proof enough. MySQL has no proof, and its gaps stay open.
type writers struct {
	awaited []string  // the virtual transaction IDs of the lock's holders that have not ended yet
	top     int64     // the ID that is final once all of those have ended
	looks   int       // how often pg_locks has shown one of them since top was chosen
	dueAt   time.Time // the earliest time for the next look at pg_locks; zero before the first
}

// proveEvery is the usual time between two looks at pg_locks, for each of which the server briefly stops its lock manager.
const proveEvery = time.Second

// observe takes the ID of a row that has been visible, and the transactions that held the lock afterward. It
// returns the ID that has become final, or 0.
func (w *writers) observe(top int64, open []string) (final int64) {
	if len(w.awaited) == 0 || len(open) == 0 {
		w.awaited = slices.Clone(open)
		w.top = top
		w.looks = 0
	}
	w.awaited = slices.DeleteFunc(w.awaited, func(id string) bool { return !slices.Contains(open, id) })
	if len(w.awaited) > 0 {
		w.looks++
		w.dueAt = time.Now().Add(wait.Doubling(10*time.Millisecond, proveEvery).After(w.looks))
		return 0
	}
	return w.top
}

// prove returns the ID that has become final, or 0. top is the highest that the relay has read.
func (w *writers) prove(ctx context.Context, s *store, top int64) (final int64, _ error) {
	w.dueAt = time.Now().Add(proveEvery)
	var open string
	above := s.where(`id`, s.inRange(idRange{top + 1, highestID}))
	name := s.table.Expand(`{}`)
	// There is no result if the proof would not hold. A server that only imitates pg_locks does not list this
	// statement's own lock. A prepared transaction, which has no pid, may have changed its virtual ID. A
	// replica does not see the primary's writers. And a sequence with a cache hands out IDs in any order.
	err := s.queryRow(ctx, sqltext.Of(`SELECT greatest((`+above.Template+` ORDER BY id DESC LIMIT 1), ?::bigint),
			coalesce(string_agg(virtualtransaction, ' ') FILTER (WHERE mode = 'RowExclusiveLock'), '')
		FROM pg_locks WHERE relation = ?::text::regclass AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
		HAVING bool_or(pid = pg_backend_pid()) AND bool_and(pid IS NOT NULL) AND NOT pg_is_in_recovery()
			AND (SELECT seqcache = 1 FROM pg_sequence WHERE seqrelid = pg_get_serial_sequence(?, 'id')::regclass)`,
		append(above.Args, top, name, name)...), &top, &open)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	return w.observe(top, strings.Fields(open)), nil
}
