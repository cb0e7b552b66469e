package inboxtest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

func TestRestartNoticesALossWithoutNewRecords(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		if k.d.Dialect() == outbox.MySQL {
			k.reopen("sql_safe_updates=1")
		}
		k.db.SetMaxOpenConns(1)
		k.configure(inbox.TrimEvery(0))
		k.processNew(5)
		k.processNew(5)
		k.loseFrom(5)
		k.faults.Inject(sqlfault.Fault{Match: "^BEGIN$", Action: sqlfault.FailBefore})
		require.ErrorContains(k, k.start(k.handler(apply)).outcome(1), "to offset 5 ")
		k.commitOffset(0, 5)
		k.process(5, k.handler(apply))
		require.Equal(k, upTo(10), k.effects())
	})
}
