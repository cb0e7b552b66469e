package txnloop_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

func header(r *kgo.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == "__connect.errors."+name {
			return string(h.Value)
		}
	}
	return ""
}

func TestRecordThatFailsWhileOthersSucceedIsADeadLetter(t *testing.T) {
	bad := []int{0, 41, 43, 70}
	for name, c := range map[string]struct {
		handler func(*kit) txnloop.Handler
		message string
	}{
		"batch": {func(k *kit) txnloop.Handler { return k.failing(oneOf(bad...)) }, errBad.Error()},
		"each":  {func(k *kit) txnloop.Handler { return oneByOne(k.failing(oneOf(bad...))) }, errBad.Error()},
		"panic": {func(k *kit) txnloop.Handler {
			return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				if err := k.failing(oneOf(bad...))(ctx, tx, recs); err != nil {
					panic(err)
				}
				return nil
			}
		}, "panicked"},
		"large output": {func(k *kit) txnloop.Handler {
			return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				if k.failing(oneOf(bad...))(ctx, tx, recs) != nil {
					tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: make([]byte, 2<<20)}, nil)
				}
				return nil
			}
		}, "too large"},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, alsoKafka, 2, func(k *kit) {
				k.produce(100)
				p := k.run(c.handler(k), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(200*time.Millisecond))
				k.finished(bad...)
				for _, r := range k.records(k.letters) {
					require.Equal(k, fmt.Sprint(k.in, number(r)%2, number(r)/2), header(r, "topic")+header(r, "partition")+" "+header(r, "offset"))
					require.Contains(k, header(r, "exception.message"), c.message)
					require.Equal(k, name == "panic", header(r, "exception.stacktrace") != "")
				}
				require.NoError(k, p.stop())
				require.EqualValues(k, len(bad), p.Stats().DeadLetters)
				require.Len(k, p.said("give up"), len(bad))
			})
		})
	}
}

func TestBadRecordEndsRunWithoutDeadLetters(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(10)
		began := time.Now()
		err := k.run(k.failing(oneOf(4)), txnloop.ProbeAhead()).wait()
		require.ErrorIs(k, err, errBad)
		var named *txnloop.RecordError
		require.ErrorAs(k, err, &named)
		require.EqualValues(k, 4, named.Offset)
		require.Greater(k, time.Since(began), time.Minute)
		k.run(k.mirror)
		k.finished()
	})
}

// The transaction with the dead letters is aborted once. Its records are retried in order.
func TestRejectedRecordsAreDeadLettersOfTheSameTransaction(t *testing.T) {
	on(t, alsoKafka, 1, func(k *kit) {
		k.produce(9)
		p := k.process()
		rejected := p.inject(kmsg.Produce, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		p.run(k.source(), oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if r := recs[0]; number(r) == 1 || number(r) == 8 {
				r.Value = nil
				tx.Reject(r, errBad)
				return nil
			}
			return k.mirror(ctx, tx, recs)
		}), txnloop.DeadLetters(k.letters), txnloop.MaxRecords(3))
		k.finished(1, 8)
		require.Equal(k, 1, rejected.Hits())
		require.Len(k, p.said("rejects records"), 1)
		require.NoError(k, p.stop())
		k.produce(1)
		k.run(k.mirror)
		k.finished(1, 8)
	})
}

// Everything is down for much longer than RetryFor, and some endpoints a little longer than others.
func TestOutageCausesNoDeadLetters(t *testing.T) {
	on(t, embedded, 2, func(k *kit) {
		k.produce(1500)
		began := time.Now()
		p := k.run(oneByOne(k.failing(func(n int) bool {
			return time.Since(began) < 150*time.Second || n%10 < 2 && time.Since(began) < 157*time.Second
		})), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		k.pass(149 * time.Second)
		require.Less(k, p.Stats().Retries, int64(400), "retries back off")
		require.Len(k, p.said(errBad.Error()), 3, "once a minute")
		k.finished()
	})
}

// A record fails while others succeed, but not for long: then all fail.
func TestOutageDoesNotCountAgainstARecord(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(5)
		began := time.Now()
		k.run(k.failing(func(n int) bool {
			s := time.Since(began).Seconds()
			return n == 0 && s < 36 || s > 5 && s < 30
		}), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		k.finished()
	})
}

// The same with records that keep arriving in another partition, so that no probe is needed.
func TestOutageUnderLoadDoesNotCountAgainstARecord(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.produce(2)
		began := time.Now()
		k.run(oneByOne(k.failing(func(n int) bool {
			s := time.Since(began).Seconds()
			return n == 0 && s < 36 || s > 5 && s < 30
		})), txnloop.DeadLetters(k.letters), txnloop.RetryFor(20*time.Second))
		for range 40 {
			k.pass(time.Second)
			k.produce(2)
		}
		k.finished()
	})
}

// Record 1 fails as a probe in a short outage, waits behind record 0 for RetryFor, and in its turn
// fails for two seconds.
func TestTimeBehindAnotherRecordDoesNotCount(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		turn := sync.OnceValue(time.Now)
		p := k.process()
		p.run(k.source(), k.failing(func(n int) bool {
			return n == 0 || n == 1 && (p.Stats().DeadLetters == 0 || time.Since(turn()) < 2*time.Second)
		}), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(20*time.Second))
		k.pass(5 * time.Second)
		k.produce(1)
		k.finished(0)
	})
}

func TestRecordWithNothingToCompareIsRetried(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		k.run(k.failing(oneOf(1)), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second))
		k.finished()
		k.produce(1)
		k.pass(time.Minute)
		require.Empty(k, k.read(k.letters))
		k.produce(1)
		k.finished(1)
	})
}

func TestOtherRecordsContinueWhileOneFails(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 2, func(k *kit) {
		var recovered atomic.Bool
		k.produce(3000)
		k.run(k.failing(func(n int) bool { return n == 0 && !recovered.Load() }), txnloop.RetryFor(time.Hour))
		want := 1500 // the other partition
		if k.share {
			want = 1998 // Kafka locks only so many records behind an unfinished one
		}
		k.eventually("the others are done", func() bool { return len(k.read(k.out)) >= want })
		recovered.Store(true)
		k.finished()
	})
}

// While one member works on record 0, the other one finishes all that the broker delivers behind it.
func TestBadRecordAloneInItsWindowIsADeadLetter(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				k.pass(5 * time.Second)
			}
			return k.failing(oneOf(0))(ctx, tx, recs)
		}, txnloop.Members(2), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		k.pass(3 * time.Second)
		k.produce(2100)
		k.pass(30 * time.Second)
		require.Len(k, k.read(k.out), 1999)
		k.pass(30 * time.Second)
		k.finished(0)
	})
}

func TestLastDeliveryIsNotLost(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.config(map[string]string{"share.delivery.count.limit": "2"})
		k.produce(1)
		for range 2 {
			p := k.run(k.failing(oneOf(0)), txnloop.DeadLetters(k.letters))
			k.eventually("it fails", func() bool { return p.Stats().Retries > 5 })
			require.NoError(k, p.stop())
		}
		k.finished(0)
	})
}

// Record 0 is rejected in a transaction that is aborted, and succeeds the next time.
func TestRejectedRecordKeepsItsPlaceAfterAnAbort(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		p := k.process()
		rejected := p.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.IllegalGeneration.Code)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if rejected.Hits() == 0 {
				tx.Reject(recs[0], errBad)
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.DeadLetters(k.letters))
		k.finished()
	})
}

func TestLargestRecordFitsIntoADeadLetter(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 1, func(k *kit) {
		require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Value: make([]byte, 999_900)}).FirstErr())
		k.sent++
		k.run(func(_ context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			tx.Reject(recs[0], errBad)
			return nil
		}, txnloop.DeadLetters(k.letters), txnloop.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression())))
		k.finished(0)
	})
}

// A record's backoff has grown to RetryFor in an outage. A few failures by chance after that must not
// exhaust its retries.
func TestRecordIsRetriedOftenAfterAnOutage(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		began, unlucky := time.Now(), 4
		k.run(k.failing(func(n int) bool {
			down := time.Since(began) < 10*time.Second
			if !down && n == 0 {
				unlucky--
			}
			return down || n == 0 && unlucky >= 0
		}), txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second))
		k.finished()
	})
}

// Record 0 is a gap for a minute. The output behind it fills the buffer, so the records that have failed
// once cannot be retried although calls are free.
func TestClockStopsWhileARecordCannotRun(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(200)
		var tries [200]atomic.Int32
		until := time.Now().Add(time.Minute)
		k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			k.pass(20 * time.Millisecond)
			switch n := number(recs[0]); {
			case n == 0 && time.Now().Before(until):
				return txnloop.Retriable(errBad)
			case n%10 == 5 && tries[n].Add(1) <= 4:
				return errBad
			}
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Key: make([]byte, 4<<10), Value: recs[0].Value}, nil)
			return nil
		}), txnloop.Concurrency(8), txnloop.MaxBufferedBytes(1<<20), txnloop.DeadLetters(k.letters), txnloop.RetryFor(20*time.Second))
		k.finished()
	})
}

// Nothing succeeds but probes, so the member's backoff would let only one of the records run each second.
func TestBadRecordsOfAQuietLoopDoNotStopEachOthersClocks(t *testing.T) {
	on(t, []setup{cooperative}, 8, func(k *kit) {
		k.produce(16)
		began := time.Now()
		k.run(oneByOne(k.failing(func(n int) bool { return n < 8 })), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(15*time.Second))
		k.finished(0, 1, 2, 3, 4, 5, 6, 7)
		require.Less(k, time.Since(began), time.Minute)
	})
}

// Record 3 starts the clock of record 1, whose last failing call waits in Produce until the slow record 0
// is committed.
func TestClockStopsWhileACallWaitsForRoom(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		var isLastFailure, hasRecovered atomic.Bool
		p := k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				k.pass(20 * time.Second)
			}
			if number(recs[0]) != 1 || hasRecovered.Load() {
				return k.mirror(ctx, tx, recs)
			}
			if isLastFailure.Load() {
				for range 8 {
					tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: make([]byte, 256<<10)}, nil)
				}
				hasRecovered.Store(true)
			}
			return errBad
		}), txnloop.Concurrency(4), txnloop.MaxBufferedBytes(1<<20), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		p.awaitFailure("handle")
		k.produce(1)
		k.pass(2 * time.Second)
		isLastFailure.Store(true)
		k.finished()
	})
}
