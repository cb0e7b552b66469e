package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func rejectAll(cause error) txnloop.Handler {
	return func(_ context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		for _, r := range recs {
			tx.Reject(r, cause)
		}
		return nil
	}
}

func headerValues(r *kgo.Record, key string) (values []string) {
	for _, h := range r.Headers {
		if h.Key == key {
			values = append(values, string(h.Value))
		}
	}
	return values
}

const timestampHeader = "__ktxn.errors.timestamp"

func TestDeadLetterHasItsTimestampInAHeaderIfTheTopicOverwritesIt(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.letters = "stamped"
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, map[string]*string{"message.timestamp.type": new("LogAppendTime")}, k.letters)
		require.NoError(k, err)
		k.produce(1)
		k.run(rejectAll(errBad), txnloop.DeadLetters(k.letters))
		k.finished(0)
		require.Equal(k, []string{fmt.Sprint(k.records(k.in)[0].Timestamp.UnixMilli())}, headerValues(k.records(k.letters)[0], timestampHeader))
	})
}

func TestDeadLetterKeepsItsTimestampUnlessRetentionWouldDeleteIt(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.letters = "kept-for-a-day"
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, map[string]*string{"retention.ms": new("86400000")}, k.letters)
		require.NoError(k, err)
		began := time.Now()
		timestamps := []time.Time{began.Add(-time.Hour), began.Add(-23 * time.Hour), began.Add(30 * time.Minute)}
		for _, at := range timestamps {
			require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Value: fmt.Append(nil, k.sent), Timestamp: at}).FirstErr())
			k.sent++
		}
		k.run(rejectAll(errBad), txnloop.DeadLetters(k.letters))
		k.finished(0, 1, 2)
		for _, r := range k.records(k.letters) {
			original := timestamps[number(r)].UnixMilli()
			if number(r) == 0 {
				require.Equal(k, original, r.Timestamp.UnixMilli())
				require.Empty(k, headerValues(r, timestampHeader))
				continue
			}
			require.WithinRange(k, r.Timestamp, began.Truncate(time.Millisecond), time.Now())
			require.Equal(k, []string{fmt.Sprint(original)}, headerValues(r, timestampHeader))
		}
	})
}

func TestReplayedDeadLetterHasOnlyTheLatestErrorHeaders(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		replayed := &kgo.Record{Topic: k.in, Value: []byte("0"), Timestamp: time.Now().AddDate(0, 0, -6), Headers: []kgo.RecordHeader{
			{Key: "trace", Value: []byte("id")},
			{Key: "__connect.errors.topic", Value: []byte("earlier")},
			{Key: "__connect.errors.exception.message", Value: []byte("earlier")},
			{Key: "__connect.errors.exception.stacktrace", Value: []byte("earlier")},
			{Key: timestampHeader, Value: []byte("1")},
		}}
		require.NoError(k, k.raw.ProduceSync(k.Context(), replayed).FirstErr())
		k.sent++
		k.run(rejectAll(errBad), txnloop.DeadLetters(k.letters))
		k.finished(0)
		r := k.records(k.letters)[0]
		require.Equal(k, []string{"id"}, headerValues(r, "trace"))
		require.Equal(k, []string{k.in}, headerValues(r, "__connect.errors.topic"))
		require.Equal(k, []string{errBad.Error()}, headerValues(r, "__connect.errors.exception.message"))
		require.Empty(k, headerValues(r, "__connect.errors.exception.stacktrace"))
		require.Equal(k, []string{"1"}, headerValues(r, timestampHeader))
	})
}

// Before Kafka 4.3, a group has no delivery limit of its own.
func TestDeliveryLimitIsReadFromTheBroker(t *testing.T) {
	kafka42 := withClaims
	kafka42.cluster = []txntest.Opt{txntest.KfakeOpts(kfake.MaxVersions(kversion.V4_2_0()), kfake.BrokerConfigs(map[string]string{"group.share.delivery.count.limit": "2"}))}
	on(t, []setup{kafka42}, 1, func(k *kit) {
		k.produce(1)
		for range 2 {
			require.Empty(k, k.read(k.letters))
			p := k.run(k.failing(oneOf(0)), txnloop.DeadLetters(k.letters))
			p.awaitFailure("handle")
			require.NoError(k, p.stop())
		}
		k.finished(0)
	})
}

type nilError struct{ text string }

func (e *nilError) Error() string { return e.text }

func TestTypedNilErrorIsAnOrdinaryFailure(t *testing.T) {
	var ours *txnloop.RecordError
	var panicked *txnloop.PanicError
	var theirs *nilError
	for name, err := range map[string]error{
		"RecordError": ours, "PanicError": panicked, "user's type": theirs,
		"wrapped RecordError": fmt.Errorf("saving: %w", ours), "wrapped PanicError": fmt.Errorf("saving: %w", panicked), "joined": errors.Join(errBad, theirs),
	} {
		for how, fail := range map[string]txnloop.Handler{
			"returned": func(context.Context, *txnloop.Tx, []*kgo.Record) error { return err },
			"rejected": rejectAll(err),
			"panicked": func(context.Context, *txnloop.Tx, []*kgo.Record) error { panic(err) },
		} {
			t.Run(name+" "+how, func(t *testing.T) {
				on(t, []setup{cooperative}, 1, func(k *kit) {
					k.produce(2)
					k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
						if number(recs[0]) == 0 {
							return fail(ctx, tx, recs)
						}
						return k.mirror(ctx, tx, recs)
					}, txnloop.MaxRecords(1), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(0))
					k.finished(0)
					require.Regexp(k, "nil pointer|<nil>", header(k.records(k.letters)[0], "exception.message"))
				})
			})
		}
	}
}

// A panic is never retriable, whatever its value.
func TestPanicErrorUnwrapsToItsValue(t *testing.T) {
	require.NoError(t, (&txnloop.PanicError{Value: "text"}).Unwrap())
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		err := k.run(oneByOne(func(_ context.Context, _ *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				panic(txnloop.Retriable(errBad))
			}
			return nil
		}), txnloop.ProbeAhead(), txnloop.RetryFor(0)).wait()
		require.ErrorIs(k, err, errBad)
		var panicked *txnloop.PanicError
		require.ErrorAs(k, err, &panicked)
		require.Contains(k, string(panicked.Stack), "TestPanicErrorUnwrapsToItsValue")
	})
}

func TestGoexitInTheHandlerIsAFailure(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		p := k.run(func(context.Context, *txnloop.Tx, []*kgo.Record) error {
			runtime.Goexit()
			return nil
		})
		require.ErrorContains(k, p.awaitFailure("handle").Err, "Goexit")
	})
}

func TestOversizedBatchEndsRun(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		large := &kgo.Record{Topic: k.in, Value: []byte(strings.Repeat("x", 4<<20))}
		require.NoError(k, k.kgo(kgo.ProducerBatchMaxBytes(8<<20), kgo.ProducerBatchCompression(kgo.GzipCompression())).ProduceSync(k.Context(), large).FirstErr())
		err := k.process().run(k.consumerGroup(kgo.MaxDecompressBatchBytes(2<<20)), k.mirror).wait()
		require.ErrorIs(k, err, kgo.ErrMaxDecompress)
		require.ErrorContains(k, err, `partition 0 of topic "in"`)
	})
}
