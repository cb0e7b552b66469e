package inboxtest_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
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

// The backup is older than KeepFor, and was taken while offset 2 was still running.
func TestRestoredMarksAreCheckedBeforeTheyAreTrimmed(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.configure(inbox.TrimEvery(5 * time.Millisecond))
		loop := k.start(k.handler(apply), txnloop.Concurrency(4))
		require.NoError(k, loop.feed(5))
		require.NoError(k, loop.feed(5))
		restored := make(chan struct{})
		var isWaiting atomic.Bool
		k.faults.Inject(sqlfault.Fault{Match: "lowest_marks", Action: sqlfault.FailBefore, OnHit: func() {
			isWaiting.Store(true)
			select { // the pass waits, and then fails
			case <-restored:
			case <-k.Context().Done():
			}
		}})
		k.await("a pass", isWaiting.Load)
		k.exec("DELETE FROM inbox WHERE inbox.offset = 2 OR inbox.offset >= 5")
		k.expireMarksBelow(5)
		close(restored)
		require.ErrorContains(k, loop.outcome(11), "to offset 0 ")
	})
}
