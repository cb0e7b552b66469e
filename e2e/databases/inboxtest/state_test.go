package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/databases.md advises against setting values and producing in the function. TestTableAndDatabaseAgreeAfterAnAbort
// sets the value outside the function, and TestAbortRepeatsNoEffectAndLosesNeitherOutputNorDeadLetter produces through
// the outbox.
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

// docs/reference/state.md advises rejecting bad records before Set. TestTableAndDatabaseAgreeAfterAnAbort rejects
// before Set.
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
