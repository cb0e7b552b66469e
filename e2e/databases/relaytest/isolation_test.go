package relaytest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

func serializableShop(t *testing.T) *shop {
	t.Parallel()
	d := dbtest.New(t, dbtest.Postgres)
	_, err := d.Open(t).ExecContext(t.Context(), `ALTER DATABASE `+d.Name+` SET default_transaction_isolation = serializable`)
	require.NoError(t, err)
	return shopIn(t, d).embed().migrate()
}

// The order has read a price that has changed since. It fails if a later SERIALIZABLE transaction has read
// the part of the outbox to which it then adds.
func TestRelayFailsNoSerializableTransaction(t *testing.T) {
	s := serializableShop(t)
	s.exec(`CREATE TABLE prices AS SELECT 100 AS cents`)
	order := s.begin()
	require.NoError(t, order.QueryRowContext(t.Context(), `SELECT cents FROM prices`).Scan(new(int)))
	s.exec(`UPDATE prices SET cents = 101`)

	s.store(padded(s.record(s.topic, "large"), 2<<20), &kgo.Record{Topic: "missing"})
	s.add(3)
	p := s.start()
	failed := s.awaitFailed(1)[0]
	require.Contains(t, failed.Failure, "ProducerBatchMaxBytes")
	require.NoError(t, s.box.Discard(t.Context(), s.db, failed.ID))
	_, err := s.box.DiscardTopic(t.Context(), s.db, "missing")
	require.NoError(t, err)
	p.await("an empty table", func() bool {
		backlog, err := s.box.Backlog(t.Context(), s.db)
		return err == nil && backlog.Rows == 0
	})

	r := s.record(s.topic, "order")
	require.NoError(t, s.box.Add(t.Context(), order, r))
	require.NoError(t, order.Commit())
	s.expect(r)
	s.verify()
	var level string
	require.NoError(t, p.db.QueryRowContext(t.Context(), `SHOW transaction_isolation`).Scan(&level))
	require.Equal(t, "serializable", level, "the application shares these connections")
}

func TestRelayThatSetsItsLevelBlocksNoSuccessor(t *testing.T) {
	t.Parallel()
	for _, at := range []step{takeLease, selectRows, {name: "delete", statement: sqlDelete}} {
		t.Run(at.name, func(t *testing.T) {
			s := serializableShop(t)
			s.add(10)
			s.process(unaware, smallBatches).freezeAt(at, true)
			takeOver(s, at)
			s.verify()
		})
	}
}
