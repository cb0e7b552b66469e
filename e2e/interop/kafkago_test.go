//go:build interop

package interop_test

import (
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
)

// docs/migrating.md advises moving consumers from segmentio/kafka-go to kgo or sarama. If a later kafka-go fails this
// test, correct that page, the README and docs/getting-started.md. examples/recipes/fromsarama tests sarama's consumer.
func TestKafkaGoReturnsAbortedRecordsAndMarkersButKgoDoesNot(t *testing.T) {
	program := t.TempDir() + "/kafkago"
	build := exec.CommandContext(t.Context(), "go", "build", "-modfile=_kafkago/deps.mod", "-o", program, "./_kafkago")
	build.Env = append(build.Environ(), "GOWORK=off") // a workspace rejects -modfile
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)

	s := newScene(t, startKafka(t), nil, pairing{})
	k := testkit.On(t, s.cluster, 1)
	session := k.Session(s.nc, kafkatest.UniqueID(t))
	orders, err := producer.New(session, kgo.DefaultProduceTopic(k.Topic))
	require.NoError(t, err)
	require.NoError(t, session.Initialize(k.Ctx()))
	write := func(value string) {
		require.NoError(t, session.Begin(k.Ctx()))
		require.NoError(t, orders.ProduceSync(k.Ctx(), kgo.StringRecord(value)).FirstErr())
	}
	write("aborted")
	require.NoError(t, session.Abort(k.Ctx()))
	write("committed")
	require.NoError(t, session.Commit(k.Ctx()))
	k.AwaitMarkers()
	require.NoError(t, k.Kgo().ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic, Value: []byte("end")}).FirstErr())

	reader := startProcess(t, "kafka-go", []string{program, s.brokers(), k.Topic, s.group})
	s.await("kafka-go is at the end", func() bool { return reader.count(`"end"`) > 0 })
	const marker = `"\x00\x00\x00\x00\x00\x00"` // a version, and the coordinator's epoch, which is 0 until it moves
	require.Equal(t, []string{`"aborted"`, marker, `"committed"`, marker, `"end"`}, reader.lines())

	consumer := k.Kgo(kgo.ConsumeTopics(k.Topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	var values []string
	for ctx := k.Ctx(); !slices.Contains(values, "end"); {
		fetches := consumer.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		values = append(values, testkit.Values(fetches.Records())...)
	}
	require.Equal(t, []string{"committed", "end"}, values)
}
