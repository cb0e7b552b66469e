package state_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// docs/reference/txnloop-monitoring.md shows readyAfterFirstRestores and isRestoring.

func readyAfterFirstRestores(rebalanceTime time.Duration) func(txnloop.Status) bool {
	var (
		mu          sync.Mutex
		joinedAt    time.Time
		hasRestored bool // stays true, so that later restores do not count
	)
	return func(s txnloop.Status) bool {
		mu.Lock()
		defer mu.Unlock()
		if !s.Ready {
			joinedAt = time.Time{}
			return false
		}
		if joinedAt.IsZero() {
			joinedAt = time.Now()
		}
		isRebalanceOver := time.Since(joinedAt) >= rebalanceTime
		if isRebalanceOver && !slices.ContainsFunc(s.Partitions, isRestoring) {
			hasRestored = true
		}
		return hasRestored
	}
}

func isRestoring(p txnloop.PartitionStatus) bool {
	return p.Table != nil && p.Table.Restoring
}

// The settings of examples/billing/monitored/kubernetes.yaml.
const (
	probePeriod  = 5 * time.Second
	minReadyTime = 10 * time.Second
)

// pod is a process with the page's readiness probe.
type pod struct {
	loop   *txnloop.Loop
	isGood func(txnloop.Status) bool
	stop   func()
}

func (s *tally) startPod(consumerOpts ...kgo.Opt) *pod {
	return s.startPodOf(s.loop(s.table(), consumerOpts...), time.Minute)
}

func (s *tally) startPodOf(loop *txnloop.Loop, rebalanceTime time.Duration) *pod {
	ctx, cancel := context.WithCancel(s.T.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.T, loop.Run(ctx)) })
	stop := func() {
		cancel()
		running.Wait()
	}
	s.T.Cleanup(stop)
	return &pod{loop, readyAfterFirstRestores(rebalanceTime), stop}
}

func (p *pod) isReady() bool { return p.isGood(p.loop.Status()) }

// becomesReady probes as Kubernetes does, for up to limit.
func (p *pod) becomesReady(limit time.Duration) bool {
	for began := time.Now(); time.Since(began) < limit; bubble.Pass(probePeriod) {
		if p.isReady() {
			return true
		}
	}
	return false
}

func restoringIn(pods ...*pod) (partitions int) {
	for _, p := range pods {
		for _, partition := range p.loop.Status().Partitions {
			if isRestoring(partition) {
				partitions++
			}
		}
	}
	return partitions
}

func TestARolloutWaitsForEachPodsFirstRestores(t *testing.T) {
	const partitions = 12
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		want := make(map[string]int)
		clickEverywhere := func() {
			for i := range int32(partitions) {
				key := strconv.Itoa(int(i))
				s.click(i, key)
				want[key]++
			}
		}
		pods := []*pod{s.startPod(), s.startPod(), s.startPod()}
		clickEverywhere()
		require.True(t, pods[0].becomesReady(2*time.Minute))

		release := sync.OnceFunc(s.holdRestores(partitions))
		stoppedTogether := 0
		for range 3 {
			next := s.startPod()
			pods = append(pods, next)
			clickEverywhere()
			if !next.becomesReady(2 * time.Minute) {
				stoppedTogether = max(stoppedTogether, restoringIn(pods...))
				release()
				require.True(t, next.becomesReady(2*probePeriod))
			}
			bubble.Pass(minReadyTime)
			stoppedTogether = max(stoppedTogether, restoringIn(pods...))
			pods[0].stop()
			pods = pods[1:]
		}
		require.Equal(t, partitions/4, stoppedTogether, "only the first new pod's partitions wait for the held restores")
		clickEverywhere()
		bubble.Pass(10 * time.Second)
		require.Equal(t, want, s.counts())
	}, txntest.SeedTopics(partitions, "clicks"))
}

// TestARolloutWaitsForEachPodsFirstRestores has the same rollout behind the advised probe.
func TestRolloutBehindReadyAloneRestoresAllPartitionsTogether(t *testing.T) {
	const partitions = 4
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		old := []*pod{s.startPod(), s.startPod()}
		require.True(t, old[0].becomesReady(2*time.Minute))
		release := s.holdRestores(partitions)
		defer release()
		var pods []*pod
		for _, replaced := range old {
			next := s.startPod()
			next.isGood = func(status txnloop.Status) bool { return status.Ready }
			require.True(t, next.becomesReady(time.Minute))
			replaced.stop()
			pods = append(pods, next)
		}
		bubble.Pass(30 * time.Second)
		require.Equal(t, partitions, restoringIn(pods...))
	}, txntest.SeedTopics(partitions, "clicks"))
}

func TestAPodIsNotReadyWhileItsPartitionsAreStillOnTheirWay(t *testing.T) {
	for name, balancer := range map[string][]kgo.Opt{
		"cooperative": nil,
		"eager":       {kgo.Balancers(kgo.RangeBalancer())},
		"KIP-848":     {kgo.ServerSideBalancer()},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				s := newTally(e)
				s.callTime = 28 * time.Second // just within HandlerTimeout
				old := s.startPod(balancer...)
				require.True(t, old.becomesReady(2*time.Minute))
				release := s.holdRestores(2)
				s.put(
					&kgo.Record{Topic: s.input, Partition: 0, Key: []byte("a"), Value: []byte("slow")},
					&kgo.Record{Topic: s.input, Partition: 1, Key: []byte("b")},
				)
				bubble.Pass(time.Second)
				require.Equal(t, 1, old.loop.Status().Running)

				next := s.startPod(balancer...)
				require.False(t, next.becomesReady(3*time.Minute))
				require.Equal(t, 1, restoringIn(next))
				require.True(t, next.loop.Status().Ready, "Ready alone would pass the restoring pod")
				release()
				require.True(t, next.becomesReady(2*probePeriod))
				bubble.Pass(time.Minute)
				require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts())
			}, txntest.SeedTopics(2, "clicks"))
		})
	}
}

func TestAnIdlePodBecomesReadyAndStaysReadyWhenItTakesOver(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		busy := s.startPod()
		require.True(t, busy.becomesReady(2*time.Minute))
		idle := s.startPod()
		require.True(t, idle.becomesReady(2*time.Minute))
		require.Empty(t, idle.loop.Status().Partitions)

		release := s.holdRestores(1)
		defer release()
		busy.stop()
		bubble.Pass(10 * time.Second)
		require.Equal(t, 1, restoringIn(idle))
		require.True(t, idle.isReady())

		idle.stop()
		require.False(t, idle.isReady(), "the probe still follows Ready")
	}, txntest.SeedTopics(1, "clicks"))
}

// HandlerTimeout is raised by 90 s, and the old pod needs nearly all of it before it hands over a partition.
func TestTheProbeWaitsLongEnoughOnlyIfItsTimeGrowsWithHandlerTimeout(t *testing.T) {
	const raisedBy = 90 * time.Second
	for rebalanceTime, isReadyTooEarly := range map[time.Duration]bool{time.Minute: true, time.Minute + raisedBy: false} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			s := newTally(e)
			start := func() *pod {
				loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup(s.group, []string{s.input}),
					func(context.Context, *txnloop.Tx, []*kgo.Record) error {
						time.Sleep(28*time.Second + raisedBy) // the bubble's clock
						return nil
					}, s.table().Opt(), txnloop.HandlerTimeout(30*time.Second+raisedBy), txnloop.BatchWait(100*time.Millisecond))
				require.NoError(t, err)
				return s.startPodOf(loop, rebalanceTime)
			}
			old := start()
			bubble.Pass(10 * time.Second)
			release := s.holdRestores(2)
			defer release()
			s.put(&kgo.Record{Topic: s.input, Partition: 0}, &kgo.Record{Topic: s.input, Partition: 1})
			bubble.Pass(time.Second)
			require.Equal(t, 1, old.loop.Status().Running)

			next := start()
			require.Equal(t, isReadyTooEarly, next.becomesReady(3*time.Minute))
			bubble.Pass(raisedBy)
			require.Equal(t, 1, restoringIn(next))
		}, txntest.SeedTopics(2, "clicks"))
	}
}
