package relaytest_test

import (
	"crypto/rand"
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/outbox"
)

// These tests follow the advice of docs/databases.md and its reference pages, beside the case that it protects against.

func TestTransactionsKeepTheOrderOfTheirAddsOnlyIfTheyLockARow(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	p := s.start()

	first, second := s.record(s.topic, "unlocked"), s.record(s.topic, "unlocked")
	slow := s.begin(first)
	s.send(second)
	p.awaitRows(0)
	require.NoError(t, slow.Commit())
	s.expect(first) // after second
	s.verify()

	s.exec(`CREATE TABLE {_customers} AS SELECT 1 AS id`)
	lockAndAdd := func(r *kgo.Record) (*sql.Tx, error) {
		tx, err := s.db.BeginTx(t.Context(), nil)
		if err != nil {
			return nil, err
		}
		if _, err := tx.ExecContext(t.Context(), s.table.Expand(`SELECT id FROM {_customers} FOR UPDATE`)); err != nil {
			return nil, err
		}
		return tx, s.box.Add(t.Context(), tx, r)
	}
	first, second = s.record(s.topic, "locked"), s.record(s.topic, "locked")
	slow, err := lockAndAdd(first)
	require.NoError(t, err)
	committed := make(chan error, 1)
	go func() {
		tx, err := lockAndAdd(second)
		if err == nil {
			err = tx.Commit()
		}
		committed <- err
	}()
	s.await("the second transaction to wait for the lock", func() bool {
		return query[int](s, `SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%`+s.tableName+`_customers%'`) > 0
	})
	require.NoError(t, slow.Commit())
	require.NoError(t, <-committed)
	s.expect(first, second)
	s.verify()
}

func TestLargeRecordNeedsBothLimitsRaised(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ topic, producer bool }{
		"only the topic's": {topic: true}, "only the producer's": {producer: true}, "both": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			large := &kgo.Record{Topic: s.topic, Value: make([]byte, 1100<<10)}
			_, _ = rand.Read(large.Value) // never fails
			var opts []outbox.RelayOpt
			if c.topic {
				s.configureTopic(s.topic, "max.message.bytes", "2000000")
			}
			if c.producer {
				opts = append(opts, outbox.ProducerOpts(kgo.ProducerBatchMaxBytes(2_000_000)))
			}
			s.send(large)
			s.start(opts...)
			if c.topic && c.producer {
				s.verify()
			} else {
				require.Contains(t, strings.ToLower(s.awaitFailed(1)[0].Failure), "large")
			}
		})
	}
}

func TestReceiptsTopicWithTheDocumentedSettingsSurvivesARestore(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic(s.name, 1, "cleanup.policy", "compact", "min.compaction.lag.ms", "604800000", "unclean.leader.election.enable", "false")
	s.add(1)
	s.drain()
	s.add(10)
	restore := s.backUp()
	s.drain(smallBatches)
	restore()
	s.drain()
	s.verify()
}

func TestDocumentedSQLResetsAnOutbox(t *testing.T) {
	statement := strings.Replace(snippets.Block(t, "any new text"), "outbox_state", "{_state}", 1)
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(3)
		s.drain()
		s.name = "renamed"
		s.add(3)
		require.ErrorIs(s, s.start().result(), outbox.ErrOtherName)
		s.exec(statement)
		s.drain()
		s.verify()
	})
}

func TestRestoreBringsBackADiscardedRow(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	s.drain()
	s.store(s.record("ordres", "misspelled"))
	restore := s.backUp()
	discard := func() int64 {
		n, err := s.box.DiscardTopic(t.Context(), s.db, "ordres")
		require.NoError(t, err)
		return n
	}
	require.EqualValues(t, 1, discard())
	restore()
	require.EqualValues(t, 1, discard())
	s.drain()
	s.verify()
}

func TestTopicThatFailsInATransactionBlocksOnlyItsOwnOutbox(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("fragile", 1)
	own := shopIn(t, s.database).migrate()
	own.cluster, own.clientOpts, own.name = s.cluster, s.clientOpts, "fragile-relay"
	own.store(own.record("fragile", "fails"), own.record(s.topic, "shares the outbox"))
	blocked := own.process(outbox.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))) // so that the fault finds the key
	fault := blocked.failProduces("fails", kerr.NotEnoughReplicas, faultnet.Forever)
	blocked.start()
	own.awaitHit(fault)

	s.add(3)
	s.drain()
	s.verify()
	require.Equal(t, 2, own.rows(), "both rows of the blocked outbox wait")
	fault.Remove()
}
