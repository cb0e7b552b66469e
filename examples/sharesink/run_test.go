package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

func TestEmbedded(t *testing.T) {
	logged := examplekit.CaptureLog(t)
	var out strings.Builder
	r, err := run(t.Context(), options{orders: 200}, &out)
	require.NoError(t, err, out.String())
	require.True(t, r.exact)
	require.Equal(t, 190, r.visible)
	require.Equal(t, 10, r.deadLetters)
	require.Zero(t, r.duplicates)
	require.Positive(t, r.killed)
	require.Equal(t, r.killed, r.written-r.visible, "what the killed worker wrote is in the topic and invisible")
	require.Contains(t, out.String(), "exactly one effect")
	require.Contains(t, out.String(), `"a gift" on purpose`)
	require.Empty(t, logged())
}

func TestUnexpectedFailuresAreLogged(t *testing.T) {
	bad := &shareconsumer.Record{Record: kgo.StringRecord(badPrice)}
	good := &shareconsumer.Record{Record: kgo.StringRecord("2.50")}
	other := errors.New("disk full")
	for name, err := range map[string]error{
		"no record":      other,
		"another record": sharesink.RecordErrors{bad: errNotAPrice, good: errNotAPrice},
		"another cause":  sharesink.RecordErrors{bad: other},
		"joined":         errors.Join(sharesink.RecordErrors{bad: errNotAPrice}, other),
	} {
		t.Run(name, func(t *testing.T) {
			logged := examplekit.CaptureLog(t)
			new(workerLog).Log(kgo.LogLevelError, "sink failure", "err", err)
			require.Contains(t, logged(), "ERROR sink failure")
		})
	}
}

// A claim log requires TV2. Kafka 4.1 cannot renew locks.
func TestRealKafka(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	for name, spec := range map[string]kafkatest.Spec{"latest": kafkatest.Latest(), "4.1": kafkatest.Kafka41(), "TV0": kafkatest.TV0()} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			r, err := run(t.Context(), options{brokers: strings.Join(kafkatest.Shared(t, spec).Seeds(), ","), orders: 200}, &out)
			require.NoError(t, err, out.String())
			require.Equal(t, name != "TV0", r.exact)
			require.Positive(t, r.killed)
			require.GreaterOrEqual(t, r.visible, 190)
			require.Contains(t, out.String(), map[bool]string{true: "exactly one effect", false: "none of 200 orders is lost"}[r.exact])
		})
	}
}

func TestCents(t *testing.T) {
	for price, want := range map[string]string{"1": "100", "12.05": "1205", "0.1": "10"} {
		got, err := cents(price)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, price := range []string{"", "a gift", "0.001"} {
		_, err := cents(price)
		require.Error(t, err)
	}
}

func TestOldBrokerIsRejectedWithTheReleaseNeeded(t *testing.T) {
	_, err := run(t.Context(), options{brokers: examplekit.Kafka28(t), orders: 1}, &strings.Builder{})
	require.ErrorContains(t, err, "Kafka 4.2")
}
