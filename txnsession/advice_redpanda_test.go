package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The cluster takes an ID over as Redpanda does. Neither a tag nor the start time tells the successor's abort from a timeout.
func TestReadOnTheOutputKeepsAZombieFromFencingItsSuccessorOnRedpanda(t *testing.T) {
	for name, mayRead := range map[string]bool{"with READ": true, "without READ": false} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				zombie, _ := k.open("id", "lost")
				idleFor(300 * time.Millisecond)
				next := k.takeOverAndAbort("id")
				idleFor(2 * time.Minute)
				k.hideTags()
				if !mayRead {
					k.denyRead()
				}
				err := zombie.Abort(k.Ctx())
				require.Equal(t, mayRead, txnsession.IsFatal(err), "%v", err)
				if mayRead {
					k.commitNext(next, "successor's")
					return
				}
				k.commitNext(zombie, "zombie's")
				require.NoError(t, next.Begin(k.Ctx()))
				require.Error(t, k.writer(next).write(0, "successor's"))
			}, txntest.AbortWithoutEpochBump())
		})
	}
}
