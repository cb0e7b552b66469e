package transport_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func (e *env) answerAll(key kmsg.Key, code *kerr.Error) *faultnet.Injection {
	return e.nw.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: code.Code})
}

func TestCoordinatorObstacleLastsAsLongAsTheRetries(t *testing.T) {
	for key, code := range map[kmsg.Key]*kerr.Error{kmsg.FindCoordinator: kerr.CoordinatorNotAvailable, kmsg.InitProducerID: kerr.CoordinatorLoadInProgress} {
		t.Run(key.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := startInMemory(t)
				fault := e.answerAll(key, code)
				result := make(chan error)
				go func() { result <- e.c.Lane().Do(t.Context(), initCall("a")).Err }()
				time.Sleep(time.Second) // the bubble's clock
				require.ErrorIs(t, e.c.CoordinatorObstacle("a"), code)
				require.NoError(t, e.c.CoordinatorObstacle("b"))
				fault.Remove()
				require.NoError(t, <-result)
				require.NoError(t, e.c.CoordinatorObstacle("a"))
			})
		})
	}
}

// A timeout starts one lookup in the background. No later one follows while the coordinator works.
func TestFailedLookupIsNoObstacleWhileTheCoordinatorIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startInMemory(t)
		lane := e.c.Lane()
		require.NoError(t, lane.Do(t.Context(), initCall("a")).Err)
		lookups := e.answerAll(kmsg.FindCoordinator, kerr.CoordinatorNotAvailable)
		e.nw.Inject(faultnet.Fault{Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Action: faultnet.Delay, Delay: 2 * time.Second})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, lane.Do(ctx, initCall("a")).Err)
		time.Sleep(time.Minute) // the bubble's clock
		require.Positive(t, lookups.Hits())
		require.NoError(t, e.c.CoordinatorObstacle("a"))
	})
}

// Callers wrap the result in their own errors, so it must not match what classifies those.
func TestUnreachableReportsOnlyWhatTheNetworkSays(t *testing.T) {
	for dialErr, isReported := range map[error]bool{
		syscall.ECONNREFUSED: true, context.DeadlineExceeded: true, context.Canceled: false, kgo.ErrClientClosed: false,
	} {
		t.Run(dialErr.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var dials atomic.Int32
				c, err := transport.New(transport.Options{Kgo: []kgo.Opt{kgo.Dialer(func(context.Context, string, string) (net.Conn, error) {
					dials.Add(1)
					return nil, dialErr
				})}})
				require.NoError(t, err)
				defer c.Close()
				require.NoError(t, c.Unreachable())
				<-c.RefreshTopics("t")
				require.Positive(t, dials.Load())
				if !isReported {
					require.NoError(t, c.Unreachable())
					return
				}
				require.ErrorContains(t, c.Unreachable(), dialErr.Error())
				require.NotErrorIs(t, c.Unreachable(), context.DeadlineExceeded)
			})
		})
	}
}
