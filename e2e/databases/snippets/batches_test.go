package snippets_test

import (
	"crypto/rand"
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

// docs/recipes/writer-and-committer.md advises conditional writes, no index on the text, and bigserial on PostgreSQL.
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
	save, replace := recipeStatement(t, "lines = ''"), recipeStatement(t, "SET txn = $1, aborted")
	markDone, markAborted := recipeStatement(t, "done = true"), recipeStatement(t, "aborted = true")
	pending, listAborted := recipeStatement(t, "AND NOT aborted"), recipeStatement(t, "AND aborted")
	due, makeDue := recipeStatement(t, "SELECT id"), recipeStatement(t, "SET lines")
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
	stored := func(query string) (txn txnsession.PreparedTxn) {
		require.NoError(t, db.QueryRow(query).Scan(&txn))
		return txn
	}
	var id strings.Builder // a text as long as that of a transaction with thousands of partitions, which no btree accepts
	for range 1000 {
		id.WriteString(rand.Text())
	}
	withEpoch := func(epoch int16) txnsession.PreparedTxn {
		return txnsession.PreparedTxn{TransactionalID: id.String(), ProducerID: 1, ProducerEpoch: epoch, TransactionVersion: 2}
	}
	gone, aborted, next, rival := withEpoch(0), withEpoch(1), withEpoch(2), withEpoch(3)

	require.True(t, changes(db.Exec(save, gone, batch)))
	require.True(t, changes(db.Exec(markAborted, gone)))
	require.True(t, changes(db.Exec(makeDue, "tea", gone)))
	require.NoError(t, findDue(), "a batch that cannot be redone is made due again")

	require.True(t, changes(db.Exec(save, aborted, batch)))
	require.True(t, changes(db.Exec(save, aborted, batch)), "a save is repeated")
	require.True(t, changes(db.Exec(markAborted, aborted)))
	require.Equal(t, aborted, stored(listAborted))

	require.True(t, changes(db.Exec(replace, next, aborted)))
	require.True(t, changes(db.Exec(replace, next, aborted)), "a replacement is repeated")
	require.False(t, changes(db.Exec(markAborted, aborted)), "a second committer reports the abort")
	require.False(t, changes(db.Exec(replace, rival, aborted)), "a second committer has made a copy")
	require.False(t, changes(db.Exec(save, aborted, batch)), "a save arrives while the batch is pending")
	require.Equal(t, next, stored(pending))

	require.True(t, changes(db.Exec(markDone, next)))
	require.False(t, changes(db.Exec(save, aborted, batch)), "a save arrives when the batch is done")
	require.False(t, changes(db.Exec(replace, next, aborted)), "a replacement arrives when the batch is done")
	require.ErrorIs(t, findDue(), sql.ErrNoRows)
}
