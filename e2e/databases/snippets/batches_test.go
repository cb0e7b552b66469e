package snippets_test

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCommittersStoreIgnoresLateWrites(t *testing.T) {
	statements := strings.Split(strings.TrimSuffix(snippets.Block(t, "CREATE TABLE batches"), ";\n"), ";\n")
	require.Len(t, statements, 5)
	create, save, pending, finish, due := statements[0], statements[1], statements[2], statements[3], statements[4]
	db := dbtest.New(t, dbtest.Postgres).Open(t)
	_, err := db.Exec(create + "; INSERT INTO batches (id) VALUES ('b')")
	require.NoError(t, err)
	changes := func(result sql.Result, err error) bool {
		require.NoError(t, err)
		n, err := result.RowsAffected()
		require.NoError(t, err)
		return n > 0
	}
	aborted := txnsession.PreparedTxn{TransactionalID: "a-0", ProducerID: 1, TransactionVersion: 2}
	next := aborted
	next.ProducerEpoch++

	require.True(t, changes(db.Exec(save, "b", aborted)))
	require.True(t, changes(db.Exec(finish, aborted, false)))
	require.NoError(t, db.QueryRow(due).Scan(new(string)), "an aborted batch is due again")

	require.True(t, changes(db.Exec(save, "b", next)))
	require.False(t, changes(db.Exec(finish, aborted, false)), "a second committer reports the abort")
	require.False(t, changes(db.Exec(save, "b", aborted)), "a Save arrives while the batch is pending")
	var stored txnsession.PreparedTxn
	require.NoError(t, db.QueryRow(pending).Scan(&stored))
	require.Equal(t, next, stored)

	require.True(t, changes(db.Exec(finish, stored, true)))
	require.False(t, changes(db.Exec(save, "b", aborted)), "a Save arrives when the batch is done")
	require.ErrorIs(t, db.QueryRow(due).Scan(new(string)), sql.ErrNoRows)
}
