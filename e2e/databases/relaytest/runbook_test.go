package relaytest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

func TestRowOverAMegabyteIsSentOnceBothLimitsAreRaised(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("large", 1, "max.message.bytes", "1048588") // Kafka's default
	record := padded(s.record("large", "key"), 1_100_000)
	s.store(record)
	p := s.start()
	require.Contains(t, s.awaitFailed(1)[0].Failure, "ProducerBatchMaxBytes")
	p.stop()

	require.NoError(t, s.box.PutBack(s.Context(), s.db))
	s.start(outbox.ProducerOpts(kgo.ProducerBatchMaxBytes(2_000_000)))
	require.Contains(t, s.awaitFailed(1)[0].Failure, "max.message.bytes")

	s.configureTopic("large", "max.message.bytes", "2000000")
	require.NoError(t, s.box.PutBack(s.Context(), s.db))
	s.expect(record)
	s.verify()
}
