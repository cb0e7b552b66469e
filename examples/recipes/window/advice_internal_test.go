package window

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// The visits are dated in the past, so that the handler accepts the first one as it would with that margin.
func TestVisitAtTheMarginClosesTheCurrentWindowOnlyBeyondGrace(t *testing.T) {
	for margin, want := range map[time.Duration]string{
		time.Hour:    "a@2020-05-01T00:00:00Z 1",
		grace + size: "the visit's window is closed",
	} {
		values := txnlooptest.NewTable(state.JSON[windows]())
		visit(t, values, []byte("a"), midnight.Add(margin))
		require.Equal(t, want, visit(t, values, []byte("a"), midnight))
	}
}
