package doctest_test

import (
	"context"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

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
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, loop.Run(ctx)) })
	stop := func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(stop)
	return &pod{loop, readyAfterFirstRestores(rebalanceTime), stop}
}

func (p *pod) isReady() bool { return p.isGood(p.loop.Status()) }

// becomesReady probes as Kubernetes does, for up to limit.
func (p *pod) becomesReady(limit time.Duration) bool {
	for began := time.Now(); time.Since(began) < limit; time.Sleep(probePeriod) {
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

// holdRestores makes restores last until release, by an open transaction in each partition of the changelog.
func (s *tally) holdRestores(partitions int32) (release func()) {
	session := s.initialized("holder", txnsession.TransactionTimeout(15*time.Minute))
	p, err := producer.For(session, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(s.t, err)
	require.NoError(s.t, session.Begin(s.t.Context()))
	for i := range partitions {
		held := &kgo.Record{Topic: s.changelog, Partition: i, Key: []byte("held")}
		require.NoError(s.t, p.ProduceSync(s.t.Context(), held).FirstErr())
	}
	return func() { require.NoError(s.t, session.Abort(s.t.Context())) }
}

func TestARolloutWaitsForEachPodsFirstRestores(t *testing.T) {
	const partitions = 12
	withCluster(t, func(t *testing.T, e *env) {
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
			time.Sleep(minReadyTime)
			stoppedTogether = max(stoppedTogether, restoringIn(pods...))
			pods[0].stop()
			pods = pods[1:]
		}
		require.Equal(t, partitions/4, stoppedTogether, "only the first new pod's partitions wait for the held restores")
		clickEverywhere()
		time.Sleep(10 * time.Second)
		require.Equal(t, want, s.counts())
	}, txntest.SeedTopics(partitions, "clicks"))
}

func TestAPodIsNotReadyWhileItsPartitionsAreStillOnTheirWay(t *testing.T) {
	for name, balancer := range map[string][]kgo.Opt{
		"cooperative": nil,
		"eager":       {kgo.Balancers(kgo.RangeBalancer())},
		"KIP-848":     {kgo.ServerSideBalancer()},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				s := newTally(e)
				s.callTime = 28 * time.Second // just within HandlerTimeout
				old := s.startPod(balancer...)
				require.True(t, old.becomesReady(2*time.Minute))
				release := s.holdRestores(2)
				s.put(
					&kgo.Record{Topic: s.input, Partition: 0, Key: []byte("a"), Value: []byte("slow")},
					&kgo.Record{Topic: s.input, Partition: 1, Key: []byte("b")},
				)
				time.Sleep(time.Second)
				require.Equal(t, 1, old.loop.Status().Running)

				next := s.startPod(balancer...)
				require.False(t, next.becomesReady(3*time.Minute))
				require.Equal(t, 1, restoringIn(next))
				release()
				require.True(t, next.becomesReady(2*probePeriod))
				time.Sleep(time.Minute)
				require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts())
			}, txntest.SeedTopics(2, "clicks"))
		})
	}
}

func TestAnIdlePodBecomesReadyAndStaysReadyWhenItTakesOver(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		busy := s.startPod()
		require.True(t, busy.becomesReady(2*time.Minute))
		idle := s.startPod()
		require.True(t, idle.becomesReady(2*time.Minute))
		require.Empty(t, idle.loop.Status().Partitions)

		release := s.holdRestores(1)
		defer release()
		busy.stop()
		time.Sleep(10 * time.Second)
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
		withCluster(t, func(t *testing.T, e *env) {
			s := newTally(e)
			start := func() *pod {
				loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup(s.group, []string{s.input}),
					func(context.Context, *txnloop.Tx, []*kgo.Record) error {
						time.Sleep(28*time.Second + raisedBy) // the bubble's clock
						return nil
					}, s.table().Opt(), txnloop.HandlerTimeout(30*time.Second+raisedBy), txnloop.BatchWait(100*time.Millisecond))
				require.NoError(t, err)
				return s.startPodOf(loop, rebalanceTime)
			}
			old := start()
			time.Sleep(10 * time.Second) // the bubble's clock
			release := s.holdRestores(2)
			defer release()
			s.put(&kgo.Record{Topic: s.input, Partition: 0}, &kgo.Record{Topic: s.input, Partition: 1})
			time.Sleep(time.Second) // the bubble's clock
			require.Equal(t, 1, old.loop.Status().Running)

			next := start()
			require.Equal(t, isReadyTooEarly, next.becomesReady(3*time.Minute))
			time.Sleep(raisedBy) // the bubble's clock
			require.Equal(t, 1, restoringIn(next))
		}, txntest.SeedTopics(2, "clicks"))
	}
}

// The pod is cut off during a commit, and its replacement has another prefix.
func TestAShortTransactionTimeoutFreesTheConsumersOfACrashedPod(t *testing.T) {
	short := publisher.SessionOpts(txnsession.TransactionTimeout(10 * time.Second))
	for name, c := range map[string]struct {
		opts []publisher.Opt
		want []string
	}{
		"10 s":    {opts: []publisher.Opt{short}, want: []string{"later"}},
		"default": {},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				cl, err := kgo.NewClient(e.cluster.Opts()...)
				require.NoError(t, err)
				defer cl.Close()
				network := faultnet.New(faultnet.WithDialer(cl.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))))
				defer network.Close()
				nc, err := e.cluster.NewClient(kgo.Dialer(network.Dial))
				require.NoError(t, err)
				defer nc.Close()
				crashed, err := publisher.New(nc, "pod-a", c.opts...)
				require.NoError(t, err)
				defer crashed.Close(e.timeout(time.Second))
				require.NoError(t, crashed.Initialize(t.Context()))

				commit := network.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutBefore, Times: faultnet.Forever})
				go crashed.Publish(e.timeout(time.Second), &kgo.Record{Topic: "orders", Value: []byte("open")})
				require.NoError(t, commit.WaitHits(t.Context(), 1))
				network.DownAll()
				e.write("later")
				time.Sleep(21 * time.Second) // the bubble's clock

				consumer, err := kgo.NewClient(append(e.cluster.Opts(), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
				require.NoError(t, err)
				defer consumer.Close()
				var got []string
				for r := range consumer.PollFetches(e.timeout(time.Second)).RecordsAll() {
					got = append(got, string(r.Value))
				}
				require.Equal(t, c.want, got)
			})
		})
	}
}
