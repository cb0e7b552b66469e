package transport

import (
	"context"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/wait"
)

// poolKit drives a pool without sending anything.
type poolKit struct {
	*lanePool

	t       *testing.T
	senders uint32

	connects sync.Mutex
	connect  func(lane int) error // nil: succeeds after connectTime
	attempts int
}

const connectTime = time.Millisecond

func inPool(t *testing.T, test func(*testing.T, *poolKit)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c, err := New(Options{})
		require.NoError(t, err)
		defer c.Close()
		k := &poolKit{lanePool: c.pool, t: t}
		k.opener = func(a *connAttempt) error {
			k.connects.Lock()
			connect := k.connect
			k.attempts++
			k.connects.Unlock()
			if connect != nil {
				return connect(a.conn.lane)
			}
			return k.after(connectTime, nil)
		}
		test(t, k)
	})
}

func (k *poolKit) after(d time.Duration, err error) error {
	_ = wait.SleepUnlessClosed(context.Background(), d, k.c.Done())
	return err
}

// onConnect decides the result of later attempts, and returns the number of those since the last call.
func (k *poolKit) onConnect(connect func(lane int) error) (attempts int) {
	synctest.Wait()
	k.connects.Lock()
	defer k.connects.Unlock()
	attempts, k.connect, k.attempts = k.attempts, connect, 0
	return attempts
}

func (k *poolKit) hang(int) error { return k.after(10*time.Second, io.EOF) }

// start begins to acquire a lane for an ID, or for a new sender.
func (k *poolKit) start(ctx context.Context, id string) <-chan grant {
	r := route{sender: sender{id: id}}
	if id == "" {
		k.senders++
		r.serial = k.senders
	}
	got := make(chan grant, 1)
	go func() {
		lazy, l, err := k.acquire(ctx, r, MaxLanes)
		got <- grant{lazy, l, err}
	}()
	synctest.Wait()
	return got
}

func (k *poolKit) send(id string) (lane int, l lease) {
	g := <-k.start(k.t.Context(), id)
	require.NoError(k.t, g.err)
	return g.lease.conn.lane, g.lease
}

// grants returns the results of n concurrent requests of different senders.
func (k *poolKit) grants(n int) (all []grant) {
	started := make([]<-chan grant, n)
	for i := range started {
		started[i] = k.start(k.t.Context(), "")
	}
	for _, got := range started {
		all = append(all, <-got)
	}
	return all
}

// burst sends n concurrent requests of different senders, and returns how many lanes they took.
func (k *poolKit) burst(n int, how ending) int {
	lanes := make(map[int]bool)
	for _, g := range k.grants(n) {
		require.NoError(k.t, g.err)
		lanes[g.lease.conn.lane] = true
		defer g.lease.release(how)
	}
	return len(lanes)
}

// growTo leaves n connections open and free.
func (k *poolKit) growTo(n int) {
	for range n {
		_, l := k.send("")
		defer l.release(responded)
	}
}

func (k *poolKit) sendOnFifth(id string) lease {
	k.burst(4, responded)
	for range 4 {
		_, l := k.send("")
		defer l.release(responded)
	}
	_, l := k.send(id)
	return l
}

func (k *poolKit) openLanes() (n int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, lane := range k.lanes {
		if lane.lazy != nil {
			n++
		}
	}
	return n
}

func TestLanesGrowUpToTheCap(t *testing.T) {
	t.Parallel()
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(4)
		for _, atLeast := range []int{8, 16, 32, 48, 64, 64} {
			lanes := k.burst(200, responded)
			require.GreaterOrEqual(t, lanes, atLeast)
			require.LessOrEqual(t, lanes, MaxLanes)
		}
	})
}

func TestTheFirstBurstIsSpreadOverTheFirstLanes(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.onConnect(func(lane int) error { return k.after(time.Duration(1+lane)*connectTime, nil) })
		onFirst := 0
		for _, g := range k.grants(100) {
			if g.lease.conn.lane == 0 {
				onFirst++
			}
		}
		require.LessOrEqual(t, onFirst, 100/firstLanes)
	})
}

func TestOneSenderOpensOneConnection(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.onConnect(func(int) error { return k.after(3*connectPatience, nil) })
		first, second := k.start(t.Context(), "id"), k.start(t.Context(), "id")
		require.Same(t, (<-first).lease.conn, (<-second).lease.conn)
		require.Equal(t, 1, k.onConnect(nil))
	})
}

func TestLanesShrinkToTheDemand(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(20)
		require.Equal(t, 20, k.openLanes())
		for _, demand := range []int{7, 0} {
			for range 45 {
				k.burst(demand, responded)
				time.Sleep(time.Second) // the bubble's clock
			}
			require.Equal(t, max(demand, firstLanes), k.openLanes())
		}
		require.Empty(t, k.bindings)
		require.GreaterOrEqual(t, k.burst(20, responded), 8, "and they grow again")
	})
}

func TestALaneWithARequestInFlightStaysOpen(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.sendOnFifth("slow")
		time.Sleep(time.Hour) // the bubble's clock
		require.Equal(t, 5, k.openLanes())
	})
}

func TestASenderChangesLanesOnlyWithNothingInFlight(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		_, other := k.send("")
		lane, first := k.send("id")
		require.Equal(t, 1, lane)
		other.release(responded)
		lane, second := k.send("id")
		require.Equal(t, 1, lane, "although lane 0 is free")

		second.release(abandoned)
		first.release(responded)
		lane, third := k.send("id")
		require.Equal(t, 1, lane, "a response to an earlier request proves nothing")
		third.release(withdrawn)
		lane, fourth := k.send("id")
		require.Equal(t, 1, lane, "nor does a request that was never sent")
		fourth.release(responded)
		lane, _ = k.send("id")
		require.Equal(t, 0, lane)
	})
}

func TestAbandonedRequestsAreForgottenWithTheirLane(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.sendOnFifth("id").release(abandoned)
		time.Sleep(laneIdle + time.Second) // the bubble's clock
		require.Equal(t, 5, k.openLanes())
		time.Sleep(time.Minute) // the bubble's clock
		require.Equal(t, 4, k.openLanes())
		require.Empty(t, k.bindings)
	})
}

func TestRefusedConnectionsPauseTheGrowth(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(2)
		k.onConnect(func(int) error { return io.EOF })
		require.Equal(t, 2, k.burst(3, responded))
		require.Equal(t, 1, k.onConnect(nil))
		time.Sleep(growthPause - time.Second) // the bubble's clock
		require.Equal(t, 2, k.burst(20, responded))
		time.Sleep(time.Second) // the bubble's clock
		require.GreaterOrEqual(t, k.burst(20, responded), 4)
	})
}

func TestAWaiterTakesTheFirstConnectionThatResponds(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		_, first := k.send("busy")
		k.send("busy")
		k.onConnect(k.hang)
		got := k.start(t.Context(), "")
		require.Empty(t, got, "the requests in flight may be slow")
		first.release(responded)
		synctest.Wait()
		require.Len(t, got, 1, "although the connection is not free")
	})
}

func TestHangingAttemptsAreLimited(t *testing.T) {
	for open, want := range map[int]int{1: firstLanes, 6: 6, 40: maxOpening} {
		inPool(t, func(t *testing.T, k *poolKit) {
			k.growTo(open)
			k.onConnect(k.hang)
			began := time.Now()
			for range 20 {
				require.Equal(t, open, k.burst(200, responded))
			}
			require.Equal(t, connectPatience, time.Since(began), "only the first burst waits")
			require.Equal(t, want, k.onConnect(nil))
		})
	}
}

func TestAHangingFirstConnectionDelaysOnlyALoneRequest(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.onConnect(func(lane int) error {
			if lane == 0 {
				return k.hang(lane)
			}
			return nil
		})
		began := time.Now()
		k.burst(10, responded)
		require.LessOrEqual(t, time.Since(began), connectPatience)
	})
}

func TestAHandshakeErrorCountsOnlyIfEveryAttemptFails(t *testing.T) {
	for _, slow := range []error{nil, kerr.SaslAuthenticationFailed} {
		inPool(t, func(t *testing.T, k *poolKit) {
			k.onConnect(func(lane int) error {
				if lane == 1 {
					return k.after(3*connectPatience, slow)
				}
				return k.after(2*connectPatience, kerr.SaslAuthenticationFailed)
			})
			for _, g := range k.grants(10) {
				require.Equal(t, slow, g.err)
			}
		})
	}
}

func TestAWaiterHonorsItsContext(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.onConnect(func(int) error { return k.after(time.Minute, nil) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, (<-k.start(ctx, "gone")).err, context.DeadlineExceeded)
		_, l := k.send("next")
		l.release(responded)
		require.Empty(t, k.bindings)
	})
}

func TestASenderLeavesAClosedConnectionOnceNothingIsInFlight(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(2)
		_, first := k.send("id")
		_, second := k.send("id")
		second.release(notConnected)
		got := k.start(t.Context(), "id")
		require.Empty(t, got)
		first.release(abandoned)
		require.Equal(t, 1, (<-got).lease.conn.lane)
	})
}

func TestTheLastWorkingLaneSurvivesTheHalving(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(6)
		for _, g := range k.grants(5) {
			g.lease.release(notConnected)
		}
		k.onConnect(k.hang)
		k.c.noteRefusal(0)
		synctest.Wait()
		lane, _ := k.send("")
		require.Equal(t, 5, lane)
	})
}

func TestARefusalHalvesTheLanes(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(20)
		k.c.noteRefusal(1)
		require.Equal(t, 20, k.burst(20, responded), "a broker that is down does not count")
		k.c.noteRefusal(0)
		k.c.noteRefusal(0)
		synctest.Wait()
		require.Equal(t, 10, k.openLanes())
		time.Sleep(growthPause - time.Second) // the bubble's clock
		require.Equal(t, 10, k.burst(20, responded))
		time.Sleep(time.Second) // the bubble's clock
		require.Equal(t, 20, k.burst(20, responded))
	})
}

func TestRetriesStayOnTheFirstLanesOfAFailedBroker(t *testing.T) {
	inPool(t, func(t *testing.T, k *poolKit) {
		k.growTo(20)
		k.burst(1, broken)
		lane, retry := k.send("id")
		require.Equal(t, 0, lane, "on a new connection, since the others may be dead too")
		retry.release(broken)

		k.onConnect(func(int) error { return io.EOF })
		require.Equal(t, 19, k.burst(20, broken), "the others may also be all that is left")
		for _, g := range k.grants(20) {
			require.ErrorIs(t, g.err, io.EOF)
		}
		k.onConnect(nil)
		require.GreaterOrEqual(t, k.burst(20, responded), 4)
		require.GreaterOrEqual(t, k.burst(20, responded), 8, "an outage is no reason to pause")
	})
}

func TestABrokerThatIsDownHasNotRefused(t *testing.T) {
	require.Equal(t, broken, endingOf(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, false, false))
	require.Equal(t, refused, endingOf(io.EOF, false, false))
}
