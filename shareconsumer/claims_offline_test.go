package shareconsumer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestFirstPollWaitsForAPartitionWithoutALeader(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.processAndLeave()
		k.write("next")
		restore, err := k.emb.TakeOffline(k.Topic, 0)
		require.NoError(k, err)
		c, _ := k.member("b")
		for ctx := k.Ctx(); !errors.Is(err, kerr.LeaderNotAvailable); {
			require.NoError(k, ctx.Err())
			_, err = c.Poll(k.Within(100*time.Millisecond), 1)
			require.ErrorIs(k, err, context.DeadlineExceeded)
		}
		require.ErrorContains(k, err, "start offset in partition 0")
		restore()
		require.Equal(k, "next", string(k.poll(c, 1)[0].Value))
	})
}
