package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// TestTableAndDatabaseAgreeAfterAnAbort sets the value outside the function, and
// TestAbortRepeatsNoEffectAndLosesNeitherOutputNorDeadLetter produces through the outbox.
func TestAbortLosesTheValueAndOutputOfAnInboxFunction(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		values := state.NewTable("values", state.Bytes())
		require.NoError(k, values.CreateChangelog(k.Context(), k.nc, k.in))
		var calls atomic.Int64
		loop := k.start(counting(func(ctx context.Context, kafka *txnloop.Tx, all []*kgo.Record) error {
			return k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				kafka.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
				return errors.Join(values.Set(kafka, all[0], r.Value), apply(ctx, tx, r))
			})(ctx, kafka, all)
		}, &calls), values.Opt())
		require.NoError(k, loop.feed(1)) // or the abort would hit a transaction of the loop's start
		abort := k.abortOnce()
		require.NoError(k, loop.feed(1))
		loop.stop()
		require.Equal(k, 1, abort.Hits())
		require.EqualValues(k, 3, calls.Load(), "the loop repeats the second call")
		require.Equal(k, []int{0, 1}, k.effects())
		require.Equal(k, []int{0}, k.committed("values"))
		require.Equal(k, []int{0}, k.committed("bills"))
	})
}

// TestTableAndDatabaseAgreeAfterAnAbort rejects before Set.
func TestValueThatWasSetBeforeTheInboxRejectsIsCommitted(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		values := state.NewTable("values", state.Bytes())
		require.NoError(k, values.CreateChangelog(k.Context(), k.nc, k.in))
		k.produce(1)
		reject := k.handler(failing(inbox.Reject(errBad), 0))
		k.process(1, func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
			if err := values.Set(tx, all[0], all[0].Value); err != nil {
				return err
			}
			return reject(ctx, tx, all)
		}, values.Opt())
		require.Empty(k, k.effects())
		require.Equal(k, []int{0}, k.committed(k.letters))
		require.Equal(k, []int{0}, k.committed("values"))
	})
}

// The record took effect two days ago. The frozen process is a call without a loop, which checks no floor.
func TestKeepForMustOutlastARewindAndAFrozenProcess(t *testing.T) {
	t.Parallel()
	for keepFor, isEnough := range map[time.Duration]bool{24 * time.Hour: false, 72 * time.Hour: true} {
		t.Run(keepFor.String(), func(t *testing.T) {
			onLoop(t, sqlite, func(k *loopKit) {
				k.configure(inbox.KeepFor(keepFor))
				held := k.produce(1)
				k.process(1, k.handler(apply))
				k.ageMarksBelow(1, 48*time.Hour)
				k.trim()
				k.commitOffset(0, 0)
				want := []int{0}
				if isEnough {
					k.process(1, k.handler(apply))
				} else {
					require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
					want = []int{0, 0}
				}
				require.Equal(k, []int{0}, k.effects())
				k.call(apply, held...)
				require.Equal(k, want, k.effects())
			})
		})
	}
}

// TestRewindStaysOutOfThePredecessorsWork shows that the documented offsets are not that low.
func TestRewindToBeforeATakeoverRepeatsThePredecessorsEffects(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(2)
		k.group = "green"
		k.configure()
		k.commitOffset(0, 2)
		k.processNew(2)

		k.commitOffset(0, 2)
		k.process(2, k.handler(apply))
		require.Equal(k, upTo(4), k.effects())

		k.commitOffset(0, 1)
		k.process(3, k.handler(apply))
		require.Equal(k, append(upTo(4), 1), k.effects())
	})
}

func TestLockTimeoutIsRecognizedOnlyIfTheDriversErrorIsWrapped(t *testing.T) {
	on(t, postgres, func(k *kit) {
		holder, err := k.plain.BeginTx(k.Context(), nil)
		require.NoError(k, err)
		defer func() { _ = holder.Rollback() }() // only releases the lock
		_, err = holder.Exec("LOCK TABLE effects")
		require.NoError(k, err)
		for format, want := range map[string]bool{"saving: %w": true, "saving: %v": false} {
			_, err = txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				_, err := tx.ExecContext(ctx, "SET LOCAL lock_timeout = 1; "+insertEffect(r))
				return fmt.Errorf(format, err)
			}), records(0)...)
			require.ErrorContains(k, err, "lock timeout")
			require.Equal(k, want, txnloop.IsRetriable(err), format)
		}
	})
}
