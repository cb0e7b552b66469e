package e2e_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// The coordinators of two sessions move from node to node thirty times while the sessions
// commit. No record is lost or duplicated, and no call fails permanently.
func TestCommitWhileCoordinatorsMove(t *testing.T) {
	const moves = 30
	k := onKafka(t, kafkatest.ThreeNodes(), 3)
	var moved hookMoves
	nc := k.Client(netclient.WithHooks(&moved))
	sessions := []*txnsession.Session{k.ready(nc), k.ready(nc)}
	done := make(chan struct{})
	want := make([][]string, len(sessions))
	commits := make([]atomic.Int64, len(sessions))
	var work errgroup.Group
	stop := sync.OnceValue(func() error {
		close(done)
		return work.Wait()
	})
	defer func() { _ = stop() }() // after a failure, the sessions must not outlive the test
	for i, s := range sessions {
		p := k.producer(s)
		work.Go(func() error {
			for n := 0; ; n++ {
				select {
				case <-done:
					return nil
				default:
				}
				if err := s.Begin(k.Ctx()); err != nil {
					t.Errorf("session %d transaction %d: %v", i, n, err)
					return err
				}
				for part := range int32(3) {
					p.Produce(k.Ctx(), record(part, fmt.Sprintf("%d-%d", i, n)), nil)
				}
				err := s.Commit(k.Ctx())
				for txnsession.IsOutcomeUnknown(err) && !t.Failed() {
					err = s.Commit(k.Ctx())
				}
				if err != nil {
					t.Errorf("session %d transaction %d: %v", i, n, err)
					return err
				}
				want[i] = append(want[i], fmt.Sprintf("%d-%d", i, n))
				commits[i].Add(1)
			}
		})
	}
	for m := range moves {
		s := sessions[m%2]
		before := commits[m%2].Load()
		require.NoError(t, k.Kafka.MoveCoordinator(k.Ctx(), s.TransactionalID(), m/2%3+1))
		hasCommitted := func() bool { return commits[m%2].Load() >= before+2 }
		if !assert.Eventually(new(assert.CollectT), hasCommitted, quiet/2, time.Millisecond) {
			// A move begins with a reassignment, at which KRaft before Kafka 3.8 reloads the coordinator.
			require.NoError(t, k.Kafka.Unwedge(k.Ctx()))
		}
		if !assert.Eventually(t, hasCommitted, quiet/2, time.Millisecond, "session %d commits after move %d", m%2, m) {
			t.Logf("the session is %v, with the error %v", s.State(), s.Err())
			t.Fatalf("its coordinator has %+v", k.describe(s.TransactionalID()))
		}
	}
	require.NoError(t, stop())

	got := make(map[int32]map[byte][]string)
	for _, r := range k.Committed() {
		if got[r.Partition] == nil {
			got[r.Partition] = make(map[byte][]string)
		}
		who := r.Value[0]
		got[r.Partition][who] = append(got[r.Partition][who], string(r.Value))
	}
	for part := range int32(3) {
		for i := range sessions {
			require.Equal(t, want[i], got[part]['0'+byte(i)], "session %d, partition %d", i, part)
		}
	}
	t.Logf("%d and %d transactions, %d moves that the client saw", len(want[0]), len(want[1]), moved.Load())
	require.GreaterOrEqual(t, moved.Load(), int64(moves/2), "the sessions met the moves")
}

// hookMoves counts the moves of coordinators that a client has seen.
type hookMoves struct{ atomic.Int64 }

func (h *hookMoves) OnCoordinatorChange(string, int32, int32) { h.Add(1) }
