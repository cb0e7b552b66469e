package main

import (
	"database/sql"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/outbox"
)

// openSQLite creates the guide's tables in a new file, and makes out an outbox for SQLite.
func openSQLite(t *testing.T, dsn string) *sql.DB {
	postgresOut := out
	t.Cleanup(func() { out = postgresOut })
	out = outbox.New(outbox.SQLite)
	db, err := sql.Open("sqlite", strings.Replace(strings.TrimSpace(dsn), "shop.db", filepath.Join(t.TempDir(), "shop.db"), 1))
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.Exec(snippets.Block(t, "CREATE TABLE orders (customer text"))
	require.NoError(t, err)
	require.NoError(t, out.Migrate(t.Context(), db))
	return db
}

// docs/databases.md advises this DSN.
func TestWritersOnSQLiteNeedTheGuidesDSN(t *testing.T) {
	plain := openSQLite(t, "file:shop.db")
	other, err := plain.Begin()
	require.NoError(t, err)
	defer other.Rollback()
	_, err = other.Exec("UPDATE outbox_state SET owner = 'a relay'")
	require.NoError(t, err)
	require.ErrorContains(t, saveOrder(t.Context(), plain, "c1", 1), "SQLITE_BUSY")

	db := openSQLite(t, snippets.Block(t, "file:shop.db"))
	var writers errgroup.Group
	for range 10 {
		writers.Go(func() error { return saveOrder(t.Context(), db, "c1", 1) })
		writers.Go(func() error {
			_, err := db.Exec("UPDATE outbox_state SET owner = 'a relay'")
			return err
		})
	}
	require.NoError(t, writers.Wait())
}
