package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// isolation knows whether PostgreSQL's default is stricter than READ COMMITTED (rule 17 in relay.go). Only then does each
// statement set its level, which costs a query two round trips. A SET for the connection would be cheaper,
// but behind PgBouncer it would weaken the application's transactions.
//
// MySQL needs none of this: outside a transaction, its queries lock nothing at any level.
type isolation struct {
	// isKnown is set once the default has been read. keepCounting clears it, so that it is read again.
	isKnown atomic.Bool
	// isStrict is set if a default other than READ COMMITTED has been seen. It stays set, since a pool's connections
	// may differ after the default has changed.
	isStrict atomic.Bool
}

// learnIsolation reads PostgreSQL's default isolation level, unless it is known.
func (s *store) learnIsolation(ctx context.Context) error {
	if s.table.Dialect != sqltext.Postgres || s.isolation.isKnown.Load() {
		return nil
	}
	var level string
	if err := s.db.QueryRowContext(ctx, `SHOW default_transaction_isolation`).Scan(&level); err != nil {
		return err
	}
	if level != "read committed" {
		s.isolation.isStrict.Store(true)
	}
	s.isolation.isKnown.Store(true)
	return nil
}

// readCommitted is for a transaction with one query. A relay that freezes in it blocks no writer.
var readCommitted = &sql.TxOptions{Isolation: sql.LevelReadCommitted, ReadOnly: true}

// asReadCommitted returns a write that sets its own level. The server runs both statements as one
// transaction and commits it unasked, so a frozen relay keeps no lock (rule 10). Such a message cannot have
// parameters. Text is therefore written in hexadecimal, where nothing needs escaping.
func asReadCommitted(st sqltext.Statement) sqltext.Statement {
	var b strings.Builder
	b.WriteString(`SET TRANSACTION ISOLATION LEVEL READ COMMITTED; `)
	for i, part := range strings.Split(st.Template, "?") {
		b.WriteString(part)
		if i == len(st.Args) {
			break
		}
		switch arg := st.Args[i].(type) {
		case string:
			fmt.Fprintf(&b, `(SELECT convert_from(decode('%x', 'hex'), 'UTF8'))`, arg)
		case int, int64, bool:
			fmt.Fprintf(&b, `(%v)`, arg)
		}
	}
	return sqltext.Of(b.String())
}
