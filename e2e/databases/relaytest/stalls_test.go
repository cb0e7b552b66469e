package relaytest_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// hangBeyond makes each DELETE of more than n rows hang, and then fail. Without an end, one that the driver
// fails to cancel would keep its locks.
func (s *shop) hangBeyond(n int) {
	function := s.table.Expand(`{_hang}`)
	_, err := s.db.ExecContext(s.Context(), fmt.Sprintf(`CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS
		'BEGIN IF (SELECT count(*) FROM gone) > %d THEN PERFORM pg_sleep(20); RAISE query_canceled; END IF; RETURN NULL; END'`, function, n))
	require.NoError(s, err)
	s.exec(`CREATE TRIGGER hang AFTER DELETE ON {} REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION {_hang}()`)
}

func TestRecoveryDeletesABatchAtATime(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	s.add(60)
	restore := s.backUp()
	s.drain(outbox.BatchSize(10))
	restore()
	s.hangBeyond(10)
	p := s.drain(outbox.BatchSize(10))
	require.Empty(t, p.events.failuresOf("delete"))
	require.EqualValues(t, 60, p.Stats().RecoveredRows)
	s.verify()
}

func TestDeletionThatTimesOutIsDivided(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	s.hangBeyond(10)
	s.add(40)
	p := s.start(outbox.Timeout(3 * time.Second))
	s.verify()
	require.NotEmpty(t, p.events.failuresOf("delete"))
}

func TestTopicWhoseWritesTimeOutLetsOthersPass(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.NumBrokers(2), txntest.SeedTopics(1, "degraded"))
	s.createTopic(s.name, 1, "cleanup.policy", "compact")
	require.NoError(t, s.cluster.MoveLeader(s.name, 0, 0))
	require.NoError(t, s.cluster.MoveLeader("degraded", 0, 1))
	p := s.process(outbox.Timeout(3 * time.Second))
	degraded := p.net.Inject(faultnet.Fault{
		Key: kmsg.Produce.Int16(), Node: 1, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.KafkaStorageError.Code,
		Match: func(r faultnet.Request) bool { return bytes.Contains(r.Body, []byte("waits")) },
	})
	waiting := s.record("degraded", "waits")
	s.store(waiting)
	p.start()
	s.awaitHit(degraded)
	s.add(10)
	p.awaitRows(1)
	require.ErrorIs(t, p.awaitFailure("find topic", kerr.KafkaStorageError.Message, 0).Err, kerr.KafkaStorageError)
	var failures []outbox.Failure
	p.await("a second try", func() bool {
		failures = slices.DeleteFunc(p.events.failuresOf("find topic"), func(f outbox.Failure) bool { return !strings.Contains(f.Err.Error(), `topic "degraded" wait`) })
		return len(failures) > 1
	})
	require.Greater(t, failures[1].Backoff, failures[0].Backoff, "each try holds up the other topics")
	degraded.Remove()
	s.expect(waiting)
	s.verify()
}

func TestStopIgnoresTheCauseOfItsContext(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	p := s.process()
	ctx, cancel := context.WithCancelCause(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	s.verify()
	cancel(fmt.Errorf("another relay of the errgroup: %w", outbox.ErrReceiptsLost))
	require.NoError(t, <-done)
}

func TestNameOfAnotherTopicCanBeCorrected(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	s.name = s.topic
	s.await("a check of the name within its limit", func() bool {
		began := time.Now()
		require.ErrorIs(t, s.start().result(), outbox.ErrConfig)
		if time.Since(began) < nameCheckLimit || query[string](s, `SELECT name FROM {_state}`) == "" {
			return true
		}
		reset(s)
		return false
	})
	s.name = "relay"
	s.drain()
	s.verify()
}

// The second relay's start record replaces the first one's abort at the coordinator.
func TestLostAbortMarkerIsRepairedBeforeTheStartRecord(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.SeedTopics(1, "unlucky"))
	s.add(1)
	s.drain()
	s.send(s.record("unlucky", "key"))
	first := s.process(outbox.Timeout(time.Minute))
	first.freezeAt(commitRows, false)
	first.crash()
	require.NoError(t, first.result())

	restore, err := s.cluster.TakeOffline("unlucky", 0)
	require.NoError(t, err)
	s.cluster.Advance(2 * time.Minute)
	admin := s.admin()
	s.await("the transaction to time out", func() bool {
		described, err := admin.DescribeTransactions(t.Context(), s.name)
		return err == nil && described[s.name].State == "CompleteAbort"
	})
	restore()

	s.process(eager).crashAt(sqlfault.Fault{Match: sqlSelect, Action: sqlfault.FailBefore})
	s.drain()
	s.verify()
}
