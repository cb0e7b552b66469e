package snippets_test

import (
	"database/sql"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnsession"
)

// recipeStatement returns the only SQL statement that contains text on the page of the writer and the committer.
func recipeStatement(t *testing.T, text string) string {
	page, err := os.ReadFile("../../../docs/recipes/writer-and-committer.md")
	require.NoError(t, err)
	var found []string
	for _, m := range regexp.MustCompile("`(?:sql\n)?((?:CREATE|INSERT|SELECT|UPDATE) [^`]+)`").FindAllStringSubmatch(string(page), -1) {
		if strings.Contains(m[1], text) {
			found = append(found, m[1])
		}
	}
	require.Len(t, found, 1, "statements with %q", text)
	return found[0]
}

// docs/recipes/writer-and-committer.md advises conditional writes, and bigserial on PostgreSQL.
func TestCommittersStoreIgnoresLateWrites(t *testing.T) {
	for kind, id := range map[dbtest.Kind]string{dbtest.SQLite: "id integer", dbtest.Postgres: "id bigserial"} {
		t.Run(string(kind), func(t *testing.T) {
			db := dbtest.New(t, kind).Open(t)
			_, err := db.Exec(strings.Replace(recipeStatement(t, "CREATE TABLE"), "id integer", id, 1))
			require.NoError(t, err)
			requireIgnoresLateWrites(t, db)
		})
	}
}

func requireIgnoresLateWrites(t *testing.T, db *sql.DB) {
	save, finish := recipeStatement(t, "SET txn = $1"), recipeStatement(t, "SET txn = NULL")
	pending, due := recipeStatement(t, "SELECT txn"), recipeStatement(t, "SELECT id")
	_, err := db.Exec(recipeStatement(t, "INSERT"), "a", "tea")
	require.NoError(t, err)
	var batch int64
	findDue := func() error { return db.QueryRow(due, "a").Scan(&batch, new(string)) }
	require.NoError(t, findDue())
	changes := func(result sql.Result, err error) bool {
		require.NoError(t, err)
		n, err := result.RowsAffected()
		require.NoError(t, err)
		return n > 0
	}
	aborted := txnsession.PreparedTxn{TransactionalID: "a-0", ProducerID: 1, TransactionVersion: 2}
	next := aborted
	next.ProducerEpoch++

	require.True(t, changes(db.Exec(save, aborted, batch)))
	require.True(t, changes(db.Exec(finish, false, aborted)))
	require.NoError(t, findDue(), "an aborted batch is due again")

	require.True(t, changes(db.Exec(save, next, batch)))
	require.False(t, changes(db.Exec(finish, false, aborted)), "a second committer reports the abort")
	require.False(t, changes(db.Exec(save, aborted, batch)), "a save arrives while the batch is pending")
	var stored txnsession.PreparedTxn
	require.NoError(t, db.QueryRow(pending).Scan(&stored))
	require.Equal(t, next, stored)

	require.True(t, changes(db.Exec(finish, true, stored)))
	require.False(t, changes(db.Exec(save, aborted, batch)), "a save arrives when the batch is done")
	require.ErrorIs(t, findDue(), sql.ErrNoRows)
}
