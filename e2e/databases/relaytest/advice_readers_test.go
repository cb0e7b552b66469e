package relaytest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txntest"
)

func TestOnlyReadCommittedHidesTheRelaysAbortedRecords(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	p := s.start()
	p.awaitRows(0)
	abort := s.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
	s.add(1)
	s.verify()
	require.Equal(t, 1, abort.Hits())
	all, err := readback.All(t.Context(), s.clientOpts, s.topic)
	require.NoError(t, err)
	require.Len(t, all, 3)
}

// The second statement of Add fails, after the first has stored 100 rows.
func TestCommitAfterAFailedAddSendsPartOfItsRecords(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.exec(`CREATE TRIGGER no_room BEFORE INSERT ON {} WHEN NEW.topic = 'last' BEGIN SELECT RAISE(ABORT, 'no room'); END`)
	records := append(s.records(s.topic, 100), &kgo.Record{Topic: "last"})
	tx := s.begin()
	require.ErrorContains(t, s.box.Add(t.Context(), tx, records...), "no room")
	require.NoError(t, tx.Rollback())
	require.Zero(t, s.rows())

	tx = s.begin()
	require.ErrorContains(t, s.box.Add(t.Context(), tx, records...), "no room")
	require.NoError(t, tx.Commit())
	s.expect(records[:100]...)
	s.drain()
	s.verify()
}
