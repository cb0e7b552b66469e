package relaytest_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// corruptHeaders announce a key that is not there.
var corruptHeaders = []byte{1, 20}

func (s *shop) awaitFailed(n int) (failed []outbox.FailedRow) {
	s.Helper()
	s.await(fmt.Sprint(n, " failed rows"), func() bool {
		var err error
		failed, err = s.box.Failed(s.Context(), s.db, 1000)
		require.NoError(s, err)
		return len(failed) >= n
	})
	require.Len(s, failed, n)
	return failed
}

func padded(r *kgo.Record, size int) *kgo.Record {
	r.Value = append(r.Value, bytes.Repeat([]byte{'.'}, size-len(r.Value))...)
	return r
}

// requireSetAside stores a poison row among others of its topic, and requires that only it is set aside.
func requireSetAside(s *shop, poison *kgo.Record, opts ...outbox.RelayOpt) *outbox.RowError {
	s.Helper()
	s.send(s.records(poison.Topic, 6)...)
	s.store(poison)
	id := query[int64](s, `SELECT max(id) FROM {}`)
	s.send(s.records(poison.Topic, 6)...)
	s.add(3)
	if poison.Headers != nil {
		s.exec(`UPDATE {} SET headers = ? WHERE id = ?`, poison.Headers[0].Value, id)
	}

	p := s.start(opts...)
	failed := s.awaitFailed(1)[0]
	require.Equal(s, outbox.FailedRow{ID: id, Topic: poison.Topic, Key: poison.Key, Failure: failed.Failure}, failed)
	p.awaitRows(1)
	_ = p.awaitErr(outbox.ErrFailedRows)
	p.stop()
	s.verifySent()

	failures := p.events.failuresOf("set aside")
	require.Len(s, failures, 1)
	require.True(s, failures[0].Fatal)
	rowErr, ok := errors.AsType[*outbox.RowError](failures[0].Err)
	require.True(s, ok)
	require.Equal(s, id, rowErr.ID)
	require.EqualError(s, rowErr, fmt.Sprintf("row %d for topic %q: %s", id, poison.Topic, failed.Failure))
	require.EqualValues(s, 1, p.Stats().SetAside)
	require.NoError(s, s.box.Discard(s.Context(), s.db, id))
	return rowErr
}

func TestPoisonRowIsSetAsideAlone(t *testing.T) {
	t.Parallel()
	manual := outbox.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	storedHeaders := func(b ...byte) []kgo.RecordHeader { return []kgo.RecordHeader{{Value: b}} }
	for name, c := range map[string]struct {
		configs []string
		poison  kgo.Record
		opts    []outbox.RelayOpt
		text    string
	}{
		"too large for the client":   {poison: kgo.Record{Value: make([]byte, 2<<20)}, text: "ProducerBatchMaxBytes"},
		"too large for the broker":   {configs: []string{"max.message.bytes", "2000"}, poison: kgo.Record{Value: make([]byte, 3000)}, text: "max.message.bytes"},
		"no key for compaction":      {configs: []string{"cleanup.policy", "compact"}, text: "INVALID_RECORD"},
		"timestamp in the future":    {poison: kgo.Record{Timestamp: time.Now().AddDate(1, 0, 0)}, text: "INVALID_TIMESTAMP"},
		"partition out of range":     {poison: kgo.Record{Partition: 7}, opts: []outbox.RelayOpt{manual}, text: "partition"},
		"negative partition":         {poison: kgo.Record{Partition: -1}, opts: []outbox.RelayOpt{manual}, text: "partition"},
		"corrupt headers":            {poison: kgo.Record{Headers: storedHeaders(corruptHeaders...)}, text: "corrupt"},
		"headers of a later release": {poison: kgo.Record{Headers: storedHeaders(2)}, text: "headers of version 2"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			s.createTopic("strict", 1, c.configs...)
			c.poison.Topic = "strict"
			require.ErrorContains(t, requireSetAside(s, &c.poison, c.opts...), c.text)
		})
	}
}

func TestKeyWaitsForItsFailedRow(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.createTopic("strict", 1, "max.message.bytes", "2000")
		s.send(s.record("strict", "fixed"))
		fixed := []*kgo.Record{padded(s.record("strict", "fixed"), 3000), s.record("strict", "fixed")}
		discarded := []*kgo.Record{padded(s.record("strict", "discarded"), 3000), s.record("strict", "discarded")}
		s.store(slices.Concat(fixed, discarded)...)
		s.send(s.record("strict", "other"), s.record(s.topic, "fixed"))
		p := s.start()
		failed := s.awaitFailed(2)
		s.await("the other keys", func() bool { return s.rows() <= 4 })
		s.verifySent()
		p.stop()

		// A new relay knows nothing of the failures.
		fixed = append(fixed, s.record("strict", "fixed"))
		s.store(fixed[2])
		s.add(3)
		p = s.start()
		p.awaitRows(5)
		_ = p.awaitErr(outbox.ErrFailedRows)
		s.verifySent()

		require.NoError(s, s.box.Discard(s.Context(), s.db, failed[1].ID))
		s.expect(discarded[1])
		p.awaitRows(3)
		require.NoError(s, s.box.PutBack(s.Context(), s.db, failed[0].ID))
		require.Equal(s, failed[0].ID, s.awaitFailed(1)[0].ID, "the cause is still there")
		s.verifySent()

		s.configureTopic("strict", "max.message.bytes", "100000")
		require.NoError(s, s.box.PutBack(s.Context(), s.db))
		s.expect(fixed...)
		s.verify()
		p.awaitHealthy()
	})
}

func TestBatchThatIsOnlyTooLargeAsAWholeIsSent(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("strict", 1, "max.message.bytes", "2000")
	for _, r := range s.records("strict", 20) {
		s.send(padded(r, 500))
	}
	s.drain()
	s.verify()
}

// The topics alternate strictly only while polls take no time: after a slow one, the relay yields less often.
func TestFloodOfPoisonRowsDoesNotStarveOtherTopics(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.createTopic("strict", 1, "cleanup.policy", "compact")
		const flood = 4
		for range flood {
			s.store(&kgo.Record{Topic: "strict"})
		}
		s.add(3)
		resume := p.freezeAt(step{statement: sqlSetAside, skip: flood - 1}, false)
		s.verifySent()
		resume()
		s.awaitFailed(flood)
		for _, f := range p.events.failuresOf("set aside") {
			require.ErrorIs(s, f.Err, kerr.InvalidRecord)
		}
	}, outbox.BatchSize(1))
}

// docs/reference/outbox.md advises raising both the topic's limit and the producer's.
func TestRowOverAMegabyteIsSentOnceBothLimitsAreRaised(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("large", 1, "max.message.bytes", "1048588") // Kafka's default
	record := padded(s.record("large", "key"), 1_100_000)
	s.store(record)
	p := s.start()
	require.Contains(t, s.awaitFailed(1)[0].Failure, "ProducerBatchMaxBytes")
	p.stop()

	s.configureTopic("large", "max.message.bytes", "2000000")
	require.NoError(t, s.box.PutBack(s.Context(), s.db))
	p = s.start()
	require.Contains(t, s.awaitFailed(1)[0].Failure, "ProducerBatchMaxBytes")
	p.stop()

	s.configureTopic("large", "max.message.bytes", "1048588")
	require.NoError(t, s.box.PutBack(s.Context(), s.db))
	s.start(outbox.ProducerOpts(kgo.ProducerBatchMaxBytes(2_000_000)))
	require.Contains(t, s.awaitFailed(1)[0].Failure, "max.message.bytes")

	s.configureTopic("large", "max.message.bytes", "2000000")
	require.NoError(t, s.box.PutBack(s.Context(), s.db))
	s.expect(record)
	s.verify()
}
