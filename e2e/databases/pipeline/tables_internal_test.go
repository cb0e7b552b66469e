package pipeline

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

func TestNoDeadConnectionIsUsedAfterARestart(t *testing.T) {
	server := dbtest.Own(t, dbtest.Postgres)
	database, err := server.Create(t.Context())
	require.NoError(t, err)
	db, err := openTables(database)
	require.NoError(t, err)
	defer db.Close()
	query := func() error { return db.QueryRowContext(t.Context(), "SELECT 1").Scan(new(int)) }
	require.NoError(t, query())
	require.NoError(t, query()) // pgx counts a connection's idle time from its last reuse

	require.NoError(t, server.Restart(t.Context()))
	db.closeIdleConnections()

	require.NoError(t, query())
	require.Equal(t, 1, db.Stats().Idle, "the pool still keeps connections")
}
