package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// journal is a participant that records what happens to it, among the events of a test.
type journal struct {
	flush func() error

	mu     sync.Mutex
	events []string
}

func (j *journal) add(event ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.events = append(j.events, fmt.Sprint(event...))
}

func (j *journal) Flush(context.Context) error {
	j.add("flush")
	if j.flush == nil {
		return nil
	}
	return j.flush()
}

func (*journal) Discard(context.Context) error { return nil }
func (j *journal) Settle(txnsession.Verdict)   { j.add("settle") }

// written returns the numbers in the output, committed or not.
func (k *kit) written() (numbers []int) {
	recs, err := readback.All(k.Context(), k.opts, k.out)
	assert.NoError(k, err)
	for _, r := range recs {
		if !r.Attrs.IsControl() {
			numbers = append(numbers, number(r))
		}
	}
	return numbers
}

// Call 0 only produces. Call 1 produces 1, enlists, and produces 2.
func TestEnlistWritesEarlierOutputAndHoldsLaterOutput(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(2)
		k.sent++
		var duringCall, atFlush []int
		db := &journal{flush: func() error {
			atFlush = k.written()
			return nil
		}}
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if _ = k.mirror(ctx, tx, recs); number(recs[0]) == 0 {
				return nil
			}
			_, err := tx.Enlist(db, txnsession.PhaseWork)
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: []byte("2")}, nil)
			k.pass(time.Second)
			duringCall = k.written()
			return err
		}, txnloop.MaxRecords(1))
		k.finished()
		require.NoError(k, p.stop())
		require.Equal(k, []int{0, 1}, duringCall)
		require.Equal(k, []int{0, 1, 2}, atFlush)
	})
}

// A call holds what it produces after it has joined the transaction. The next call that joins must
// write that first, whether or not there are other calls in between.
func TestOutputAfterAJoinIsNotOvertaken(t *testing.T) {
	padding := make([]byte, 900<<10)
	joins := map[string]func(context.Context, *kit, *txnloop.Tx){
		"Enlist": func(_ context.Context, k *kit, tx *txnloop.Tx) {
			_, err := tx.Enlist(new(journal), txnsession.PhaseWork)
			assert.NoError(k, err)
		},
		"output too large to hold": func(ctx context.Context, k *kit, tx *txnloop.Tx) {
			written := make(chan struct{})
			tx.Produce(ctx, &kgo.Record{Topic: "padding"}, func(*kgo.Record, error) { close(written) })
			for range 64<<20/len(padding) + 1 {
				tx.Produce(ctx, &kgo.Record{Topic: "padding", Value: padding}, nil)
			}
			<-written
		},
	}
	padded := cooperative
	padded.cluster = []txntest.Opt{txntest.SeedTopics(1, "padding")}
	for name, join := range joins {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{padded}, 1, func(k *kit) {
				k.produce(5)
				p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if oneOf(0, 2, 3)(number(recs[0])) {
						join(ctx, k, tx)
					}
					return k.mirror(ctx, tx, recs)
				}, txnloop.MaxRecords(1), txnloop.CommitEvery(time.Minute))
				k.finished()
				require.NoError(k, p.stop())
				require.EqualValues(k, 1, p.Stats().Transactions, "the calls share a transaction")
			})
		})
	}
}

// A participant such as a database connection serves one transaction at a time.
func TestCallsAndCommitsDoNotOverlapAfterEnlist(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(3)
		db := new(journal)
		p := k.process()
		slow := p.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Delay, Delay: time.Second, Times: faultnet.Forever})
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			db.add("call")
			defer db.add("return")
			_, err := tx.Enlist(db, txnsession.PhaseWork)
			k.pass(3 * time.Second)
			_ = k.mirror(ctx, tx, recs)
			return err
		}, txnloop.MaxRecords(1))
		k.finished()
		require.NoError(k, p.stop())
		require.Equal(k, 3, slow.Hits())
		require.Equal(k, slices.Repeat([]string{"call", "return", "flush", "settle"}, 3), db.events)
	})
}

func TestEnlistWaitsForTheCommitInProgress(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		p := k.process()
		slow := p.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.DelayRequest, Delay: time.Second})
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) (err error) {
			if number(recs[0]) == 1 {
				assert.Zero(k, p.Stats().Records, "the call overlaps the commit")
				_, err = tx.Enlist(new(journal), txnsession.PhaseWork)
				assert.EqualValues(k, 1, p.Stats().Records)
			}
			_ = k.mirror(ctx, tx, recs)
			return err
		}, txnloop.MaxRecords(1), txnloop.CommitEvery(0))
		k.finished()
		require.Equal(k, 1, slow.Hits())
	})
}

// The transaction fails after Enlist has written the call's first record. The handler ignores the
// errors and continues. A new transaction would commit the input without that record.
func TestCallDoesNotContinueInANewTransaction(t *testing.T) {
	for _, enlistsAgain := range []int{0, 1, 2} {
		t.Run(fmt.Sprint(enlistsAgain, " more calls of Enlist"), func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				k.produce(2)
				p := k.process()
				rejected := p.inject(kmsg.Produce, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
				db := new(journal)
				p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					isFirstTry := rejected.Hits() == 0
					_ = k.mirror(ctx, tx, recs[:1])
					_, _ = tx.Enlist(db, txnsession.PhaseWork)
					k.pass(time.Second)
					for range enlistsAgain {
						_, err := tx.Enlist(db, txnsession.PhaseWork)
						assert.Equal(k, isFirstTry, err != nil, err)
					}
					return k.mirror(ctx, tx, recs[1:])
				})
				k.finished()
				require.Equal(k, 1, rejected.Hits())
			})
		})
	}
}

func TestEnlistFailsIfTheTransactionCannotBegin(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		p := k.process()
		fault := faultnet.Fault{Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidRequest.Code}
		if k.share {
			fault.Skip = 1 // the member initializes its other ID before it fetches
		}
		rejected := p.net.Inject(fault)
		var failures atomic.Int32
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_ = k.mirror(ctx, tx, recs)
			for range 2 { // the second must not succeed without the output that the first has dropped
				if _, err := tx.Enlist(new(journal), txnsession.PhaseWork); err != nil {
					failures.Add(1)
				}
			}
			return nil
		})
		k.finished()
		require.Equal(k, 1, rejected.Hits())
		require.EqualValues(k, 2, failures.Load())
		require.Len(k, p.failed("begin"), 1)
	})
}

func TestFlushErrorCountsAgainstNoRecord(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		began := time.Now()
		db := &journal{flush: func() error {
			if time.Since(began) < 30*time.Second {
				return errBad
			}
			return nil
		}}
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_ = k.mirror(ctx, tx, recs)
			assert.False(k, tx.IsProbe())
			_, err := tx.Enlist(db, txnsession.PhaseWork)
			return err
		}, txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
		require.ErrorIs(k, p.requireReported().Err, errBad)
		k.finished()
	})
}

// The producer's buffer is full and stays so. Enlist must not hold the handler until it counts as stuck.
func TestStopInterruptsEnlistDuringAnOutage(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(5)
		p := k.process()
		outage := p.inject(kmsg.Produce, faultnet.CutBefore, faultnet.Forever, 0)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_ = k.mirror(ctx, tx, recs)
			_, err := tx.Enlist(new(journal), txnsession.PhaseWork)
			return err
		}, txnloop.ProducerOpts(kgo.MaxBufferedRecords(2)), txnloop.StopTimeout(time.Second))
		require.NoError(k, outage.WaitHits(k.Context(), 1))
		require.NoError(k, p.stop())
		k.run(k.mirror)
		k.finished()
	})
}
