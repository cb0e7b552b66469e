package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// deadLettersOf runs a task until n records are dead-lettered, and returns their dead letters.
func (k *kit) deadLettersOf(n int, cfg sharesink.Config, tk *task) []*kgo.Record {
	k.Helper()
	cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
	w := k.run(k.nc, cfg, only(tk))
	k.eventually(func() bool { return len(k.records(k.letters)) == n }, "the records are dead-lettered")
	require.NoError(k, w.stop())
	return k.records(k.letters)
}

func valuesOfHeader(r *kgo.Record, key string) (values []string) {
	for _, h := range r.Headers {
		if h.Key == key {
			values = append(values, string(h.Value))
		}
	}
	return values
}

// The dead-letter topic has the default retention of a week.
func TestDeadLetterKeepsItsTimestampUnlessRetentionWouldDeleteIt(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		began := time.Now().Truncate(time.Millisecond)
		recent, old := began.Add(-time.Hour), began.AddDate(0, 0, -6)
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Timestamp: recent}, &kgo.Record{Timestamp: old}).FirstErr())
		letters := k.deadLettersOf(2, cfg, refuseAll(errDown))
		require.Equal(k, recent.UnixMilli(), letters[0].Timestamp.UnixMilli())
		require.Empty(k, valuesOfHeader(letters[0], "__ktxn.errors.timestamp"))
		require.WithinRange(k, letters[1].Timestamp, began, time.Now())
		require.Equal(k, []string{fmt.Sprint(old.UnixMilli())}, valuesOfHeader(letters[1], "__ktxn.errors.timestamp"))
	})
}

func TestReplayedDeadLetterHasOnlyTheLatestErrorHeaders(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Headers: []kgo.RecordHeader{
			{Key: "trace", Value: []byte("id")},
			{Key: "__connect.errors.topic", Value: []byte("earlier")},
			{Key: "__connect.errors.exception.stacktrace", Value: []byte("earlier")},
		}}).FirstErr())
		letter := k.deadLettersOf(1, cfg, refuseAll(errDown))[0]
		require.Equal(k, []string{"id"}, valuesOfHeader(letter, "trace"))
		require.Equal(k, []string{k.in}, valuesOfHeader(letter, "__connect.errors.topic"))
		require.Empty(k, valuesOfHeader(letter, "__connect.errors.exception.stacktrace"))
	})
}

func TestTypedNilErrorIsAnOrdinaryFailure(t *testing.T) {
	var typedNil *sharesink.PanicError
	for name, errorFor := range map[string]func(*shareconsumer.Record) error{
		"returned":        func(*shareconsumer.Record) error { return typedNil },
		"wrapped":         func(*shareconsumer.Record) error { return fmt.Errorf("saving: %w", typedNil) },
		"joined":          func(*shareconsumer.Record) error { return errors.Join(errDown, typedNil) },
		"in RecordErrors": func(r *shareconsumer.Record) error { return sharesink.RecordErrors{r: typedNil} },
		"panicked":        func(*shareconsumer.Record) error { panic(typedNil) },
	} {
		t.Run(name, func(t *testing.T) {
			bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
				k.produce(1)
				letter := k.deadLettersOf(1, cfg, &task{put: func(_ context.Context, _ sharesink.TaskContext, recs []*shareconsumer.Record) error {
					return errorFor(recs[0])
				}})[0]
				require.Contains(k, valuesOfHeader(letter, "__connect.errors.exception.message")[0], "nil pointer")
			})
		})
	}
}

func TestPanicErrorUnwrapsToItsValue(t *testing.T) {
	on(t, onlyEmbedded, 1, func(k *kit) {
		k.produce(1)
		cfg := k.atLeastOnce()
		cfg.DeadLetterTopic = k.letters
		err := k.run(k.nc, cfg, only(&task{put: func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
			panic(sharesink.Retriable(errDown))
		}})).wait()
		require.ErrorIs(k, err, errDown)
		require.ErrorAs(k, err, new(*sharesink.PanicError))
	})
}
