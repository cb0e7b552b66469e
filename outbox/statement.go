package outbox

import (
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// statement is a template for sqltext.Table.Expand, or a part of one, with its parameters.
type statement struct {
	template string
	args     []any
}

func sqlOf(template string, args ...any) statement { return statement{template, args} }

// and returns the statement followed by a text and another part.
func (st statement) and(text string, next statement) statement {
	return statement{st.template + text + next.template, slices.Concat(st.args, next.args)}
}

// number hides a value from PostgreSQL's planner, whose statistics describe the table before the backlog. For
// values that it cannot see, it assumes that a range is small.
func (s *store) number(n int64) statement {
	if s.table.Dialect == sqltext.Postgres {
		return sqlOf(`(SELECT ?::bigint)`, n)
	}
	return sqlOf(`?`, n)
}

// planEachTime is a condition for PostgreSQL, whose parameter is true. Without it, a prepared statement keeps
// the sequential scan that was best for an empty table, until autovacuum has noticed a backlog. The subquery
// never runs. It only makes a generic plan look more expensive than one for the actual parameters, which omits
// it. Setting plan_cache_mode instead would take a transaction (rule 10), or change the caller's connections.
const planEachTime = `(? OR (SELECT count(*) FROM generate_series(1, 1000000000)) = 0)`

func (s *store) planned(condition statement) statement {
	if s.table.Dialect == sqltext.Postgres {
		return condition.and(` AND `, sqlOf(planEachTime, true))
	}
	return condition
}

// looksNarrow is a condition for PostgreSQL that is always true, and is evaluated once. Each term makes the
// planner expect a third as many rows, until a range looks like a single row, for which it takes an index
// scan. After a vacuum has found the table empty, it would otherwise sort the whole backlog for each batch.
var looksNarrow = strings.Repeat(` AND id <= ANY (ARRAY[(SELECT 9223372036854775807)])`, 8)

// inRange returns the condition for a range of IDs.
func (s *store) inRange(r idRange) statement {
	condition := sqlOf(`id`).and(` BETWEEN `, s.number(r.first)).and(` AND `, s.number(r.last))
	if s.table.Dialect == sqltext.Postgres {
		condition.template += looksNarrow
	}
	return s.planned(condition)
}

// among returns the condition for at least one ID. There may be more than a statement can have parameters.
func (s *store) among(ids []int64) statement {
	var list []byte
	for _, id := range ids {
		list = strconv.AppendInt(append(list, ','), id, 10)
	}
	if s.table.Dialect == sqltext.Postgres {
		return s.planned(sqlOf(`id = ANY ((SELECT ?::bigint[])::bigint[])`, "{"+string(list[1:])+"}"))
	}
	return sqlOf(`id IN (` + string(list[1:]) + `)`)
}

// hasNoFailedKey returns the condition for rows that have not failed, and do not wait for one that has.
func (s *store) hasNoFailedKey() string {
	failed := `failure IS NOT NULL`
	if s.table.Dialect == sqltext.Postgres { // see number
		failed += ` AND key_hash BETWEEN (SELECT -9223372036854775808) AND (SELECT 9223372036854775807)`
	}
	return `key_hash NOT IN (SELECT key_hash FROM {} WHERE ` + failed + `)`
}

// where returns a query that finds its rows by their IDs.
func (s *store) where(columns string, condition statement) statement {
	from := ` FROM {}`
	if s.table.Dialect == sqltext.MySQL {
		from += ` FORCE INDEX (PRIMARY)`
	}
	return sqlOf(`SELECT `+columns+from).and(` WHERE `, condition)
}

// lowest is like where, for the rows with the lowest IDs.
func (s *store) lowest(columns string, condition statement, limit int) statement {
	return s.where(columns, condition).and(` ORDER BY id `, sqlOf(`LIMIT ?`, limit))
}
