package outbox

import (
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// number returns a parameter whose value is hidden from PostgreSQL's planner, because its statistics describe the table
// before the backlog. For values that the planner cannot see, it assumes that a range is small.
func (s *store) number(n int64) sqltext.Statement {
	if s.table.Dialect == sqltext.Postgres {
		return sqltext.Of(`(SELECT ?::bigint)`, n)
	}
	return sqltext.Of(`?`, n)
}

// planEachTime is a condition for PostgreSQL, whose parameter is true. Without it, a prepared statement keeps
// the sequential scan that was best for an empty table, until autovacuum has noticed a backlog. The subquery
// never runs. It only makes a generic plan look more expensive than one for the actual parameters, which omits
// it. Setting plan_cache_mode instead would take a transaction (rule 10 in relay.go), or change the caller's connections.
const planEachTime = `(? OR (SELECT count(*) FROM generate_series(1, 1000000000)) = 0)`

// preferIndex is a condition for PostgreSQL that is always true, for queries in the order of the IDs. Its
// subquery never runs either, but adds the same large cost to every scan. Among scans that cost nearly the
// same, the planner keeps the one that needs no sort. So even the plan for an empty table uses the index, and
// a poll need not be planned each time.
const preferIndex = `(id = id OR id IN (SELECT count(*) FROM generate_series(1, 1000000)))`

// looksNarrow is a condition for PostgreSQL that is always true, and is evaluated once. Each term makes the
// planner expect a third as many rows, until a range looks like a single row, for which it takes an index
// scan. After a vacuum has found the table empty, it would otherwise sort the whole backlog for each batch.
var looksNarrow = strings.Repeat(` AND id <= ANY (ARRAY[(SELECT 9223372036854775807)])`, 8)

// inRange returns the condition for a range of IDs.
func (s *store) inRange(r idRange) sqltext.Statement {
	condition := sqltext.Of(`id BETWEEN `).Join(s.number(r.first)).Add(` AND `).Join(s.number(r.last))
	if s.table.Dialect == sqltext.Postgres {
		condition.Template += looksNarrow
	}
	return condition
}

// among returns the condition that a row has one of the IDs. ids must not be empty, and may have more elements than a
// statement can have parameters.
func (s *store) among(ids []int64) sqltext.Statement {
	var list []byte
	for _, id := range ids {
		list = appendItem(list, id)
	}
	if s.table.Dialect == sqltext.Postgres {
		return sqltext.Of(`id = ANY ((SELECT ?::bigint[])::bigint[])`, "{"+string(list[1:])+"}")
	}
	return sqltext.Of(`id IN (` + string(list[1:]) + `)`)
}

// appendItem appends a comma and a number.
func appendItem(list []byte, n int64) []byte { return strconv.AppendInt(append(list, ','), n, 10) }

// hasNoFailedKey returns the condition for rows that have not failed, and do not wait for one that has.
func (s *store) hasNoFailedKey() string {
	failed := `failure IS NOT NULL`
	if s.table.Dialect == sqltext.Postgres { // see number
		failed += ` AND key_hash BETWEEN (SELECT -9223372036854775808) AND (SELECT 9223372036854775807)`
	}
	return `key_hash NOT IN (SELECT key_hash FROM {} WHERE ` + failed + `)`
}

// where returns a query that finds its rows by their IDs.
func (s *store) where(columns string, condition sqltext.Statement) sqltext.Statement {
	return s.selectBy(columns, sqltext.Of(planEachTime, true)).Join(condition)
}

// lowest is like where, for the rows with the lowest IDs.
func (s *store) lowest(columns string, condition sqltext.Statement, limit int) sqltext.Statement {
	return s.selectBy(columns, sqltext.Of(preferIndex)).Join(condition).Add(` ORDER BY id LIMIT ?`, limit)
}

// selectBy returns the start of a query, to which the caller appends a condition. It includes the hints that make the
// database use the primary key.
func (s *store) selectBy(columns string, postgresHint sqltext.Statement) sqltext.Statement {
	query := sqltext.Of(`SELECT ` + columns + ` FROM {}`)
	switch s.table.Dialect {
	case sqltext.Postgres:
		return query.Add(` WHERE `).Join(postgresHint).Add(` AND `)
	case sqltext.MySQL:
		return query.Add(` FORCE INDEX (PRIMARY) WHERE `)
	}
	return query.Add(` WHERE `)
}
