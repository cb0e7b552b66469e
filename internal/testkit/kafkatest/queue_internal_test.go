package kafkatest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOwnersOfClustersTakeTurns(t *testing.T) {
	t.Setenv(cacheEnv, t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		try := func(nodes int) (func(), error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return awaitTurn(ctx, nodes)
		}
		enters := func(nodes int) func() {
			leave, err := try(nodes)
			require.NoError(t, err)
			return leave
		}
		waits := func(nodes int) {
			_, err := try(nodes)
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}

		first := enters(1)
		waits(3)
		second := enters(1) // the large cluster has returned the place that it had taken
		waits(1)
		first()
		second()
		defer enters(3)()
		waits(1)
	})
}
