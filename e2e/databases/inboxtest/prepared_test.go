package inboxtest_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// preparingTx prepares every statement and remembers its text, as GORM does with PrepareStmt.
type preparingTx struct {
	*sql.Tx
	k     *loopKit
	texts map[string]bool
}

func (tx preparingTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	tx.k.mu.Lock()
	tx.texts[query] = true
	tx.k.mu.Unlock()
	stmt, err := tx.PrepareContext(ctx, query)
	if !assert.NoError(tx.k, err, query) {
		return tx.Tx.ExecContext(ctx, query, args...)
	}
	defer stmt.Close()
	return stmt.ExecContext(ctx, args...)
}

func TestStatementsCanBePreparedAndCached(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.configure(inbox.TrimEvery(0))
		texts := make(map[string]bool)
		loop := k.start(inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			tx, err := k.plain.BeginTx(ctx, nil)
			return tx, preparingTx{tx, k, texts}, err
		}, failing(inbox.Reject(errBad), 3)))
		require.NoError(k, loop.feed(4))
		for range 20 {
			require.NoError(k, loop.feed(1))
		}
		loop.stop()
		require.Less(k, len(texts), 20)
	})
}
