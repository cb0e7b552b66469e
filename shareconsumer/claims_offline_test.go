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
	k := embeddedClaims(t)
	k.processAndLeave()
	k.write("next")
	restore, err := k.emb.TakeOffline(k.Topic, 0)
	require.NoError(t, err)
	c, _ := k.member("b")
	for ctx := k.Ctx(); !errors.Is(err, kerr.LeaderNotAvailable); {
		require.NoError(t, ctx.Err())
		_, err = c.Poll(k.Within(100*time.Millisecond), 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	require.ErrorContains(t, err, "start offset in partition 0")
	restore()
	require.Equal(t, "next", string(k.poll(c, 1)[0].Value))
}
