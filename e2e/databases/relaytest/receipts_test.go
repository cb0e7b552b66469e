package relaytest_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// receipts returns the outbox's committed ones.
func (s *shop) receipts() (receipts []*kgo.Record) {
	box := query[string](s, `SELECT box FROM {_state}`)
	for _, r := range s.committed(s.name) {
		if string(r.Key) == box {
			receipts = append(receipts, r)
		}
	}
	return receipts
}

func (s *shop) truncateReceipts(before int64) {
	var offsets kadm.Offsets
	offsets.AddOffset(s.name, 0, before, -1)
	s.configureTopic(s.name, "cleanup.policy", "delete")
	deleted, err := s.admin().DeleteRecords(s.Context(), offsets)
	require.NoError(s, err)
	require.NoError(s, deleted.Error())
	s.configureTopic(s.name, "cleanup.policy", "compact")
}

// keepLastReceipt has the effect of compaction.
func (s *shop) keepLastReceipt() {
	receipts := s.receipts()
	s.truncateReceipts(receipts[len(receipts)-1].Offset)
}

func (s *shop) writeReceipt(value []byte) {
	r := &kgo.Record{Topic: s.name, Key: []byte(query[string](s, `SELECT box FROM {_state}`)), Value: value}
	require.NoError(s, s.client().ProduceSync(s.Context(), r).FirstErr())
}

// requireStopsWith also requires that nothing was sent or deleted.
func requireStopsWith(p *process, target error) error {
	s := p.shop
	s.Helper()
	rows := s.rows()
	p.start()
	s.await("Run to return", func() bool {
		require.Equal(s, rows, s.rows(), "the relay has continued")
		return p.hasReturned()
	})
	require.ErrorIs(s, p.err, target)
	require.ErrorAs(s, p.err, new(*outbox.Error))
	require.Equal(s, outbox.Status{Err: p.err, LastCommit: p.Status().LastCommit}, p.Status())
	require.Equal(s, rows, s.rows())
	return p.err
}

func TestLostReceiptsStopTheRelayUntilReset(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*shop){
		"deleted": func(s *shop) { s.deleteTopic(s.name) },
		"recreated": func(s *shop) {
			s.deleteTopic(s.name)
			s.createTopic(s.name, 1, "cleanup.policy", "compact")
			for range 20 { // past the stored position
				require.NoError(s, s.client().ProduceSync(s.Context(), &kgo.Record{Topic: s.name, Key: []byte("other")}).FirstErr())
			}
		},
		"truncated": func(s *shop) { s.truncateReceipts(-1) },
		"corrupt":   func(s *shop) { s.writeReceipt([]byte{1, 0x80}) },
		"tombstone": func(s *shop) { s.writeReceipt(nil) },
		"repeated":  func(s *shop) { s.writeReceipt(s.receipts()[1].Value) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			records := s.records(s.topic, 3)
			s.send(records...)
			s.leaveUndeleted()
			lose(s)

			p := s.process(eager)
			require.ErrorContains(t, requireStopsWith(p, outbox.ErrReceiptsLost), "Reset")
			_ = requireStopsWith(p, outbox.ErrReceiptsLost) // the topic exists by now
			s.verifySent()

			reset(s)
			s.expect(records...) // the duplicates that Reset accepts
			p.start()
			s.verify()
		})
	}
}

func TestTopicDeletedUnderARunningRelayStopsIt(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	p := s.start()
	p.awaitRows(0)
	p.awaitPoll()
	s.deleteTopic(s.name)
	records := s.records(s.topic, 3)
	s.store(records...)
	require.ErrorIs(t, p.result(), outbox.ErrReceiptsLost)
	s.verifySent()

	reset(s)
	s.expect(records...)
	p.start()
	s.verify()
}

func TestBackupOlderThanTheReceiptsStopsTheRelay(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	s.drain()
	s.add(10)
	restore := s.backUp()
	s.drain(smallBatches)
	s.keepLastReceipt()
	restore()

	require.ErrorContains(t, requireStopsWith(s.process(), outbox.ErrReceiptsLost), "receipt 2 is followed by 5")
	s.verifySent()
}

func TestLastReceiptIsEnoughAfterACrash(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	s.drain()
	s.add(3)
	s.leaveUndeleted()
	s.keepLastReceipt()
	s.add(3)
	require.EqualValues(t, 3, s.drain().Stats().RecoveredRows)
	s.verify()
}

func TestZombieWithAnOldStateDoesNotReportLostReceipts(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	s.drain()
	zombie := s.process(unaware)
	wake := zombie.freezeAt(initialize, false)
	s.add(10)
	s.drain(smallBatches)
	s.keepLastReceipt()

	wake()
	s.add(3)
	zombie.awaitRows(0)
	s.verify()
}

func TestResetUnderARunningRelayRepeatsNothingThatWasDeleted(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(3)
		p := s.start()
		p.awaitRows(0)
		p.awaitPoll()
		reset(s)
		s.add(3)
		p.awaitRows(0)
		s.verify()
		require.Equal(s, s.name, query[string](s, `SELECT name FROM {_state}`))
	})
}

func TestRecreatedTablesIgnoreTheOldReceipts(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(10)
	s.drain(smallBatches)
	s.exec(`DROP TABLE {}`)
	s.exec(`DROP TABLE {_state}`)
	s.migrate().add(10)
	require.Zero(t, s.drain().Stats().RecoveredRows)
	s.verify()
}

func TestLaterFormatsStopTheRelay(t *testing.T) {
	t.Parallel()
	for name, upgrade := range map[string]func(*shop){
		"schema version 2":     func(s *shop) { s.exec(`UPDATE {_state} SET version = 2, min_version = 2`) },
		"receipt of version 2": func(s *shop) { s.writeReceipt([]byte{2}) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			s.add(3)
			s.drain()
			upgrade(s)
			s.add(3)
			require.ErrorContains(t, requireStopsWith(s.process(), outbox.ErrVersion), name)
		})
	}
}

func TestLaterCompatibleSchemaIsUsed(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.exec(`ALTER TABLE {} ADD COLUMN later integer`)
	s.exec(`UPDATE {_state} SET version = 2`)
	s.add(3)
	s.drain()
	s.verify()
}

func TestUnsafeReceiptsTopicStopsTheRelay(t *testing.T) {
	t.Parallel()
	for text, create := range map[string]func(*shop){
		"2 partitions":         func(s *shop) { s.createTopic(s.name, 2, "cleanup.policy", "compact") },
		"it is delete":         func(s *shop) { s.createTopic(s.name, 1) },
		"it is compact,delete": func(s *shop) { s.createTopic(s.name, 1, "cleanup.policy", "compact,delete") },
		"unclean.leader.election": func(s *shop) {
			s.createTopic(s.name, 1, "cleanup.policy", "compact", "unclean.leader.election.enable", "true")
		},
	} {
		t.Run(text, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			create(s)
			s.add(3)
			require.ErrorContains(t, requireStopsWith(s.process(), outbox.ErrConfig), text)
			require.Empty(t, s.committed(s.name))
		})
	}
}

// docs/reference/outbox.md lists these settings.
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

// docs/reference/outbox.md shows the statement.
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
