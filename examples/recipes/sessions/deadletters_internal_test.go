package sessions

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
)

// docs/recipes/share-worker.md advises returning a dead letter instead of an error.
func TestShareWorkerPassesABadOrderOnlyIfItGetsADeadLetter(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("", "tea")
		require.NoError(t, runWorker(e.Within(time.Minute), e.Client, "biller-0", func(r *shareconsumer.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 && !isFollowed {
				return nil, errors.New("the order is empty")
			}
			return billOrder(r)
		}))
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea"}, nil)...)
		e.RequireCommitted("bad-orders", bubble.IfFollowed(isFollowed, []string{""}, nil)...)
	})
}
