package testingoutbox

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// docs/state.md advises setting a table's value outside the inbox's function.
func TestValueCanBeSetOnlyOutsideTheInboxsFunction(t *testing.T) {
	table := state.NewTable("totals", state.JSON[int]())
	for _, isInside := range []bool{false, true} {
		db, _, _ := setUp(t)
		in := inbox.New(outbox.SQLite, "shipping")
		handle := func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
			if !isInside {
				require.NoError(t, table.Set(tx, orders[0], 1))
			}
			return inbox.Handler(in, inbox.SQL(db), func(_ context.Context, _ *sql.Tx, order *kgo.Record) error {
				if isInside {
					return table.Set(tx, order, 1)
				}
				return nil
			})(ctx, tx, orders)
		}
		values := txnlooptest.NewTable(state.JSON[int]())
		_, err := values.Replay(t.Context(), handle, &kgo.Record{Topic: "orders", Key: []byte("tea")})
		require.Equal(t, isInside, err != nil, "%v", err)
		_, hasValue, err := values.Get([]byte("tea"))
		require.NoError(t, err)
		require.Equal(t, !isInside, hasValue)
	}
}
