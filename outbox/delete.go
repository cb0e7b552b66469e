package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// advance moves the state to a new batch and position, if it is still at the previous batch (rule 6 in relay.go).
const advance = `UPDATE {_state} SET batch = ?, "position" = ? WHERE box = ? AND batch = ? AND id = 1`

// deleteSent deletes the rows of the receipts between two progresses, by id and nonce (rule 5), and then
// advances the state, if it is still at the first (rule 6). The two reach the same server, so a failover
// cannot lose the deletion and keep the advance.
//
// It is no error if the state is elsewhere. Another relay may have done the same, and otherwise the next
// selectRows notices. No statement deletes more than limit rows.
func (s *store) deleteSent(ctx context.Context, rows []rowID, limit int, from, to progress) error {
	advanceArgs := []any{to.batch, to.position, from.box, from.batch}
	return s.onConn(ctx, func(conn *sql.Conn) error {
		// For a large batch, RETURNING costs more than a second statement.
		isSmall := len(rows) > 0 && len(rows) <= min(limit, maxListed)
		if s.table.Dialect == sqltext.Postgres && isSmall {
			del := deleteOnPostgres(rows)
			both := `WITH sent AS (` + del.Template + ` RETURNING 1) ` + advance + ` AND (SELECT count(*) FROM sent) = ?`
			advanced, err := s.execOn(ctx, conn, both, slices.Concat(del.Args, advanceArgs, []any{len(rows)})...)
			if advanced > 0 || err != nil {
				return err
			}
		}
		if err := s.deleteRows(ctx, conn, rows, limit); err != nil {
			return err
		}
		_, err := s.execOn(ctx, conn, advance, advanceArgs...)
		return err
	})
}

// maxListed is the most rows that a statement names by parameters of their own.
const maxListed = 500

// deleteRows deletes rows by ID and nonce, at most size in one statement. It is no error if a row is gone already, but
// it is if one remains.
func (s *store) deleteRows(ctx context.Context, conn *sql.Conn, rows []rowID, size int) error {
	deletion := deleteOnPostgres
	switch s.table.Dialect {
	case sqltext.MySQL:
		size = min(size, maxListed)
		deletion = deleteOnMySQL
	case sqltext.SQLite:
		deletion = deleteOnSQLite
	}
	for chunk := range slices.Chunk(rows, size) {
		del := deletion(chunk)
		deleted, err := s.execOn(ctx, conn, del.Template, del.Args...)
		if err != nil {
			return err
		}
		if deleted == int64(len(chunk)) {
			continue
		}
		for some := range slices.Chunk(chunk, maxListed) { // a predecessor may have deleted them
			if err := s.checkDeleted(ctx, conn, some); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDeleted fails if one of the rows exists (rule 14).
func (s *store) checkDeleted(ctx context.Context, conn *sql.Conn, sent []rowID) error {
	ids := make([]int64, len(sent))
	for i, r := range sent {
		ids[i] = r.id
	}
	return s.queryOn(ctx, conn, s.where(`id, nonce`, s.among(ids)), func(rows *sql.Rows) error {
		var r rowID
		if err := rows.Scan(&r.id, &r.nonce); err != nil {
			return err
		}
		if slices.Contains(sent, r) {
			return fmt.Errorf("row %d must be deleted, but %w", r.id, s.noEffect(`DELETE FROM {}`))
		}
		return nil
	})
}

// deleteOnPostgres scans a range of ids and looks each row up in a hash table. IS TRUE keeps the planner
// from turning that into a join, which is quadratic if it underestimates the table, as it often does with
// a queue. So is the plan for arrays that exceed work_mem, so subqueries hide their size. They are passed as
// text, which every driver can do.
func deleteOnPostgres(rows []rowID) sqltext.Statement {
	var ids, nonces []byte
	lowest, highest := rows[0].id, rows[0].id
	for _, r := range rows {
		ids = appendItem(ids, r.id)
		nonces = appendItem(nonces, r.nonce)
		lowest = min(lowest, r.id)
		highest = max(highest, r.id)
	}
	return sqltext.Of(
		`DELETE FROM {} WHERE id BETWEEN ? AND ? AND ((id, nonce) IN (SELECT s.id, s.nonce FROM unnest((SELECT ?::bigint[]), (SELECT ?::bigint[])) AS s (id, nonce))) IS TRUE AND `+planEachTime,
		lowest, highest, "{"+string(ids[1:])+"}", "{"+string(nonces[1:])+"}", true,
	)
}

// deleteOnMySQL looks each row up by its key. With IN, MariaDB may scan the table, and then waits for
// every writer that has added a row. Without the casts, MySQL may compare the nonces as floats.
func deleteOnMySQL(rows []rowID) sqltext.Statement {
	args := make([]any, 0, 2*len(rows))
	for _, r := range rows {
		args = append(args, r.id, r.nonce)
	}
	sent := `SELECT CAST(? AS SIGNED) AS id, CAST(? AS SIGNED) AS nonce` + strings.Repeat(` UNION ALL SELECT CAST(? AS SIGNED), CAST(? AS SIGNED)`, len(rows)-1)
	return sqltext.Of(`DELETE {} FROM (`+sent+`) AS _sent STRAIGHT_JOIN {} FORCE INDEX (PRIMARY) ON {}.id = _sent.id AND {}.nonce = _sent.nonce`, args...)
}

// deleteOnSQLite passes the rows as JSON, so that one statement, and one sync of the file, is enough.
func deleteOnSQLite(rows []rowID) sqltext.Statement {
	var pairs []byte
	for _, r := range rows {
		pairs = append(pairs, ",["...)
		pairs = strconv.AppendInt(pairs, r.id, 10)
		pairs = appendItem(pairs, r.nonce)
		pairs = append(pairs, ']')
	}
	return sqltext.Of(
		`DELETE FROM {} WHERE (id, nonce) IN (SELECT json_extract(sent.value, '$[0]'), json_extract(sent.value, '$[1]') FROM json_each(?) AS sent)`,
		"["+string(pairs[1:])+"]",
	)
}
