package consumergroup

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestOrderThatAlwaysFailsBlocksItsBatchWithoutADeadLetter(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.Write("orders", "0", "", "tea")
		w := e.start("biller-0", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 {
				return nil, errors.New("the order is empty")
			}
			return Bill(ctx, r)
		})
		<-time.After(4 * moment)
		require.NoError(t, w.stop())
		require.Greater(t, int(w.calls.Load()), 5)
		require.Empty(t, e.Records("bills"))

		e.start("biller-0", Bill)
		require.Equal(t, []string{"tea"}, e.Await("bills", 1))
	})
}
