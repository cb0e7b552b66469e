package relaytest_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// The limits of a relay without a BatchSize.
const usualBatch, grownBatch = 5000, 20_000

// grownBacklog has a grown batch. The second batch is read before the first has shown that batches are fast.
const grownBacklog = 2*usualBatch + grownBatch + 1

// addBacklog is much faster than add. It needs SQLite.
func (s *shop) addBacklog(n int) {
	s.exec(`WITH RECURSIVE seq (n) AS (SELECT ? UNION ALL SELECT n + 1 FROM seq WHERE n < ?)
		INSERT INTO {} (nonce, key_hash, topic, "key", "value", "partition")
		SELECT random(), (n - 1) % 3, ?, 'key' || ((n - 1) % 3), ? || n, 0 FROM seq`, s.added+1, s.added+n, s.topic, rowMark)
	s.expect(s.records(s.topic, n)...)
}

// sendBacklog returns the sizes of all batches so far.
func (p *process) sendBacklog(rows int) []int {
	p.shop.addBacklog(rows)
	p.start()
	bubble.Pass(10 * time.Second)
	p.shop.verify()
	return p.events.batchSizes()
}

func TestBatchesGrowDuringABacklog(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		require.Equal(s, []int{usualBatch, usualBatch, grownBatch, 1}, p.sendBacklog(grownBacklog))
	})
}

func TestBatchesGrowOnlyDuringABacklog(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		p.sendBacklog(usualBatch - 1)
		s.addBacklog(usualBatch + 1)
		bubble.Pass(time.Hour)
		require.Equal(s, []int{usualBatch - 1, usualBatch, 1}, p.events.batchSizes())
	}, outbox.PollEvery(time.Hour), unaware)
}

// Recovery repairs lost markers only in the topics that it finds, and reads them in pages of 10,000 rows.
func TestRecoveryLooksForTheTopicsOfAGrownBatch(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.addBacklog(grownBatch)
		resume := p.freezeAt(selectRows, false)
		pages := p.sql.Inject(sqlfault.Fault{Match: sqlTopics, Times: sqlfault.Forever})
		p.sql.Inject(sqlfault.Fault{Match: sqlDelete, Action: sqlfault.FailBefore})
		resume()
		bubble.Pass(10 * time.Second)
		require.Equal(s, 2, pages.Hits())
	})
}

// A deployment that lowers BatchSize must not send the rest of its predecessor's last batch again.
func TestRelayWithSmallerBatchesRecoversFromTheReceiptOfAGrownBatch(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.addBacklog(grownBatch + usualBatch)
	s.leaveUndeleted(outbox.BatchSize(grownBatch)) // on the real clock, growth would depend on the machine's load
	require.Equal(t, grownBatch+usualBatch, s.rows())

	require.EqualValues(t, grownBatch, s.drain(outbox.BatchSize(usualBatch)).Stats().RecoveredRows)
	s.verify()
}

func TestExplicitBatchSizeDoesNotGrow(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		require.Equal(s, []int{usualBatch, usualBatch, usualBatch, 1}, p.sendBacklog(3*usualBatch+1))
	}, outbox.BatchSize(usualBatch))
}

func TestBatchesDoNotGrowAgainAfterTheirReceiptWasTooLarge(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		require.Equal(s, usualBatch, slices.Max(p.sendBacklog(grownBacklog)))
		require.Len(s, p.events.failuresOf(""), 1)
	}, outbox.ProducerOpts(kgo.ProducerBatchMaxBytes(60_000)))
}

func TestBatchesDoNotGrowAgainAfterTheirQueryTimedOut(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		timeout := p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, Skip: 2, Action: sqlfault.FailBefore, Err: &mysql.MySQLError{Number: 3024}})
		require.Equal(s, usualBatch, slices.Max(p.sendBacklog(grownBacklog)))
		require.Equal(s, 1, timeout.Hits())
	})
}

// A database that limits the size of a transaction would reject the same statement forever.
func TestGrownBatchWhoseDeletionFailsIsDeletedInParts(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		var hasFailed atomic.Bool
		p.sql.Inject(sqlfault.Fault{Match: sqlDelete, Skip: 2, Action: sqlfault.FailBefore, OnHit: func() { hasFailed.Store(true) }})
		later := p.sql.Inject(sqlfault.Fault{Match: sqlDelete, If: hasFailed.Load, Times: sqlfault.Forever})
		require.Contains(s, p.sendBacklog(grownBacklog), grownBatch)
		require.Greater(s, later.Hits(), grownBatch/usualBatch, "the parts of the grown batch, and the last row")
	})
}
