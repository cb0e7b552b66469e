package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// progress is how far the receipts have been applied: the rows of all up to batch are deleted.
type progress struct {
	box      string // the key of the receipts, which is random
	batch    int64  // the number of the last receipt whose rows are deleted, or 0
	position int64  // the offset of that receipt; if batch is 0, the lowest offset at which the first may be
}

// unpositioned is the position after a Reset, until a relay replaces it with the end of the topic.
const unpositioned = -1

// lease says which relay should work. Exactly once does not depend on it.
type lease struct {
	owner     string // the worker that holds the lease, or empty if none does
	heartbeat int64  // a counter that the owner increments
}

// state is the one row of the state table. With sql_safe_updates, MySQL rejects an UPDATE without its id.
type state struct {
	progress
	lease
	name string // the relay's name; empty until the first relay starts
}

// readState returns the state. It fails if a relay of this name and release must not use the outbox.
func (s *store) readState(ctx context.Context, name string) (st state, _ error) {
	var minVersion int
	err := s.queryRow(ctx, sqltext.Of(`SELECT min_version, name, box, batch, "position", owner, heartbeat FROM {_state}`),
		&minVersion, &st.name, &st.box, &st.batch, &st.position, &st.owner, &st.heartbeat)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return st, s.missingState()
	case err != nil:
		return st, fmt.Errorf("reading %s: %w", s.table.Expand(`{_state}`), err)
	case minVersion > schemaVersion:
		return st, fmt.Errorf("%w: the tables require schema version %d, and this release has %d", ErrVersion, minVersion, schemaVersion)
	case st.name != "" && st.name != name: // rule 9 in relay.go
		return st, fmt.Errorf("%w: use %q, or stop its relays and call Reset", ErrOtherName, st.name)
	}
	return st, nil
}

func (s *store) missingState() error {
	return fmt.Errorf("%s has no row: call Migrate, or run the last script of Schema", s.table.Expand(`{_state}`))
}

// takeLease takes the lease if it is still as it was seen, and reports whether it did. The first relay also stores its name.
func (s *store) takeLease(ctx context.Context, seen lease, owner, name string) (bool, error) {
	isHeld, err := s.exec(ctx, `UPDATE {_state} SET owner = ?, name = ?, heartbeat = heartbeat + 1 WHERE owner = ? AND heartbeat = ? AND name IN ('', ?) AND id = 1`,
		owner, name, seen.owner, seen.heartbeat, name)
	if isHeld || err != nil {
		return isHeld, err
	}
	unchanged, err := column[int64](ctx, s, sqltext.Of(`SELECT id FROM {_state} WHERE owner = ? AND heartbeat = ?`, seen.owner, seen.heartbeat))
	if len(unchanged) > 0 { // no other relay was quicker
		return false, s.noEffect(`UPDATE {_state}`)
	}
	return false, err
}

func (s *store) renewLease(ctx context.Context, owner string) (isHeld bool, _ error) {
	return s.exec(ctx, `UPDATE {_state} SET heartbeat = heartbeat + 1 WHERE owner = ? AND id = 1`, owner)
}

func (s *store) releaseLease(ctx context.Context, owner string) error {
	_, err := s.exec(ctx, `UPDATE {_state} SET owner = '' WHERE owner = ? AND id = 1`, owner)
	return err
}

// setFirstPosition stores the position after a Reset, unless another relay has done so.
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
