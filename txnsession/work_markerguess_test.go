package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// delayPolls makes polls for markers so slow that a write guesses instead of waiting for them.
func (k *kit) delayPolls() {
	k.Net.Inject(faultnet.Fault{Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: forever, Action: faultnet.Delay, Delay: 4 * time.Millisecond})
}

// commitWithMarkers commits the open transaction, whose markers then take some time. It returns when they began.
func (k *kit) commitWithMarkers(s *txnsession.Session, take time.Duration) (ended time.Time) {
	require.NoError(k, k.sendOffsets(k.Ctx(), s))
	time.AfterFunc(take, k.cluster.StallMarkers())
	ended = time.Now()
	require.NoError(k, s.Commit(k.Ctx()))
	return ended
}

func TestSteadyMarkersNeedFewPollsAndChangesAreStillNoticed(t *testing.T) {
	// Each of these begins the next transaction, and returns when its wait for the markers has ended.
	for name, beginNext := range map[string]func(*kit, *txnsession.Session) time.Time{
		"back to back": func(k *kit, s *txnsession.Session) time.Time {
			require.NoError(k, k.firstWork(s))
			return time.Now()
		},
		// A poll from the late Begin would find the markers whatever the estimate is, so a high one would never fall.
		"as a relay, which queries its database before Begin": func(k *kit, s *txnsession.Session) time.Time {
			door.Of(s).AwaitMarkers(k.Ctx())
			waitEnded := time.Now()
			time.Sleep(20 * time.Millisecond) // the bubble's clock
			require.NoError(k, k.firstWork(s))
			return waitEnded
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				const adapting, measured = 80, 40
				k.delayPolls()
				s := k.begun("id")
				for _, take := range []time.Duration{30 * time.Millisecond, 60 * time.Millisecond, 40 * time.Millisecond} {
					var polls int
					var waited time.Duration
					for i := range adapting + measured {
						before := k.Requests(kmsg.DescribeTransactions)
						ended := k.commitWithMarkers(s, take)
						waitEnded := beginNext(k, s)
						time.Sleep(time.Until(ended.Add(2 * take))) // the bubble's clock
						if i >= adapting {
							polls += k.Requests(kmsg.DescribeTransactions) - before
							waited += waitEnded.Sub(ended)
						}
					}
					require.Less(t, polls, 2*measured, take)
					require.InEpsilon(t, take, waited/measured, 0.25)
				}
			})
		})
	}
}

// Acquire guarantees that the markers are written, so its polls must not stop early when the estimate holds.
func TestAcquireKeepsPollingForSteadyMarkers(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		const take = 30 * time.Millisecond
		k.delayPolls()
		pool, err := txnsession.NewPool(k.nc, k.id("pool"), 1)
		require.NoError(t, err)
		defer pool.Close(k.Ctx())
		require.NoError(t, pool.Initialize(k.Ctx()))
		var ended time.Time
		for i := range 100 {
			s, err := pool.Acquire(k.Ctx())
			require.NoError(t, err)
			if i > 0 {
				require.WithinRange(t, time.Now(), ended.Add(take), ended.Add(2*take))
			}
			require.NoError(t, k.firstWork(s))
			ended = k.commitWithMarkers(s, take)
			if i%2 == 0 { // the session has already trusted its guess when the pool needs proof
				door.Of(s).AwaitMarkers(k.Ctx())
			}
			pool.Release(s)
		}
	})
}
