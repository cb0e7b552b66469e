package outbox

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// store runs the statements on an outbox's tables. Each is a transaction of its own, and none takes an
// advisory lock: a frozen relay would block its successor (rule 10).
type store struct {
	db    *sql.DB
	table sqltext.Table
	// turn keeps a relay's heartbeat and progress from updating the state together. With REPEATABLE READ as
	// its default, PostgreSQL would fail one of them.
	turn chan struct{}
}

// progress is how far the receipts have been applied: the rows of all up to batch are deleted.
type progress struct {
	box      string // the key of the receipts, which is random
	batch    int64
	position int64 // the offset of that batch's receipt, or where the first may be
}

// unpositioned is the position after a Reset, until a relay replaces it with the end of the topic.
const unpositioned = -1

// lease says which relay should work. Exactly once does not depend on it.
type lease struct {
	owner     string // empty: none
	heartbeat int64
}

// state is the one row of the state table. With sql_safe_updates, MySQL rejects an UPDATE without its id.
type state struct {
	progress
	lease
	name string // empty until the first relay starts
}

// readState fails if a relay of that name must not use the outbox.
func (s *store) readState(ctx context.Context, name string) (st state, _ error) {
	var minVersion int
	err := s.db.QueryRowContext(ctx, s.table.Expand(`SELECT min_version, name, box, batch, "position", owner, heartbeat FROM {_state}`)).
		Scan(&minVersion, &st.name, &st.box, &st.batch, &st.position, &st.owner, &st.heartbeat)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return st, s.missingState()
	case err != nil:
		return st, fmt.Errorf("reading %s: %w", s.table.Expand(`{_state}`), err)
	case minVersion > schemaVersion:
		return st, fmt.Errorf("%w: the tables require schema version %d, and this release has %d", ErrVersion, minVersion, schemaVersion)
	case st.name != "" && st.name != name: // rule 9
		return st, fmt.Errorf("%w: use %q, or stop its relays and call Reset", ErrOtherName, st.name)
	}
	return st, nil
}

func (s *store) missingState() error {
	return fmt.Errorf("%s has no row: call Migrate, or run the last script of Schema", s.table.Expand(`{_state}`))
}

// exec reports whether the statement has changed a row.
func (s *store) exec(ctx context.Context, template string, args ...any) (bool, error) {
	var n int64
	err := s.onConn(ctx, func(conn *sql.Conn) (err error) {
		n, err = s.execOn(ctx, conn, template, args...)
		return err
	})
	return n > 0, err
}

func (s *store) execOn(ctx context.Context, conn *sql.Conn, template string, args ...any) (changed int64, _ error) {
	res, err := conn.ExecContext(ctx, s.table.Expand(template), args...)
	if err != nil {
		return 0, err
	}
	return res.RowsAffected()
}

// onConn calls write with a connection of the pool, and discards that if it is read-only (rule 15).
//
// As sql.DB does, it takes another if the driver finds the connection dead before it has sent a statement.
// After a restart of the database, that can be so for every idle one.
func (s *store) onConn(ctx context.Context, write func(*sql.Conn) error) error {
	for retries := s.db.Stats().Idle + 1; ; retries-- {
		conn, err := s.db.Conn(ctx)
		if err != nil {
			return err
		}
		if err = write(conn); sqltext.IsReadOnly(err) {
			_ = conn.Raw(func(any) error { return driver.ErrBadConn })
		}
		if _ = conn.Close(); retries == 0 || !errors.Is(err, driver.ErrBadConn) {
			return err
		}
	}
}

// noEffect returns the error for a statement that has succeeded without changing its row (rule 14).
func (s *store) noEffect(template string) error {
	return fmt.Errorf("%s has no effect: check that the table's row-level security policies and triggers allow it", s.table.Expand(template))
}

// column returns the results of a query for one column.
func column[T int64 | string](ctx context.Context, s *store, template string, args ...any) (values []T, _ error) {
	rows, err := s.db.QueryContext(ctx, s.table.Expand(template), args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var v T
		if err := rows.Scan(&v); err != nil {
			return nil, err
		}
		values = append(values, v)
	}
	return values, rows.Err()
}

func (s *store) inTurn(ctx context.Context, write func() error) error {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
		return write()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// takeLease succeeds if the lease is still as it was seen. The first relay also stores its name.
func (s *store) takeLease(ctx context.Context, seen lease, owner, name string) (bool, error) {
	isHeld, err := s.exec(ctx, `UPDATE {_state} SET owner = ?, name = ?, heartbeat = heartbeat + 1 WHERE owner = ? AND heartbeat = ? AND name IN ('', ?) AND id = 1`,
		owner, name, seen.owner, seen.heartbeat, name)
	if isHeld || err != nil {
		return isHeld, err
	}
	unchanged, err := column[int64](ctx, s, `SELECT id FROM {_state} WHERE owner = ? AND heartbeat = ?`, seen.owner, seen.heartbeat)
	if len(unchanged) > 0 { // no other relay was quicker
		return false, s.noEffect(`UPDATE {_state}`)
	}
	return false, err
}

func (s *store) renewLease(ctx context.Context, owner string) (isHeld bool, err error) {
	err = s.inTurn(ctx, func() error {
		isHeld, err = s.exec(ctx, `UPDATE {_state} SET heartbeat = heartbeat + 1 WHERE owner = ? AND id = 1`, owner)
		return err
	})
	return isHeld, err
}

func (s *store) releaseLease(ctx context.Context, owner string) error {
	_, err := s.exec(ctx, `UPDATE {_state} SET owner = '' WHERE owner = ? AND id = 1`, owner)
	return err
}

func (s *store) setFirstPosition(ctx context.Context, box string, position int64) error {
	_, err := s.exec(ctx, `UPDATE {_state} SET "position" = ? WHERE box = ? AND "position" = ? AND id = 1`, position, box, unpositioned)
	return err
}

// checkConnection rejects the settings of MySQL with which a relay would see uncommitted rows, or leave
// a transaction open. The other databases have none.
func (s *store) checkConnection(ctx context.Context) error {
	if s.table.Dialect != sqltext.MySQL {
		return nil
	}
	var name, value string
	err := s.db.QueryRowContext(ctx, `SHOW SESSION VARIABLES WHERE (Variable_name = 'autocommit' AND Value = 'OFF')
		OR (Variable_name IN ('transaction_isolation', 'tx_isolation') AND Value = 'READ-UNCOMMITTED')`).Scan(&name, &value)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%w: the relay's connections must not have %s = %s", ErrConfig, name, value)
}
