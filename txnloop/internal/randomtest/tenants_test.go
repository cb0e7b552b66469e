package randomtest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
)

// isolationLimit, plus one call, is how long other tenants may delay a healthy one.
const isolationLimit = 2 * time.Second

func TestTenants(t *testing.T) {
	runSeeds(t, uint64(3*len(troubledTenants)), func(t *testing.T, seed uint64) {
		s := newService(t, seed)
		p := s.startWith(txnloop.Each(s.handle))
		s.followResults()
		require.Eventually(t, func() bool { return len(p.loop.Status().Partitions) > 0 }, patience, time.Second)
		s.feedTenants(troubledTenants[seed%uint64(len(troubledTenants))])
		s.checkIsolation()

		if setting(s.scenario, "pauses", false, true) {
			p.logf("pauses")
			p.loop.Pause()
			require.Eventually(t, func() bool { return p.loop.Status().Running == 0 }, patience, 10*time.Millisecond)
			s.checkWaste("a pause")
		}
		p.logf("is told to stop")
		s.shutDown()
		s.checkWaste("a stop")
		s.checkHeldOutput()
	})
}

// calmScenario has no faults, and the loop's default options.
func calmScenario(seed uint64, kinds []groupKind) *scenario {
	s := &scenario{
		chooser: newChooser(seed, 1), seen: new(coverage),
		transactionVersion: 2, topics: []string{"in-a"}, partitions: 1, brokers: 1, stopTimeout: 10 * time.Second,
	}
	s.kind = pick(s, kinds...)
	s.describe("group", s.kind.name)
	return s
}

func newService(t *testing.T, seed uint64) *service {
	s := calmScenario(seed, consumerGroups)
	s.topics, s.partitions = []string{"in-a", "in-b"}, 4
	s.brokers = setting(s, "brokers", 1, 2)
	switch seed / uint64(len(troubledTenants)) % 3 { // consecutive seeds put each tenant in each mode
	case 0:
		s.concurrency = option(s, txnloop.Concurrency, 1)
	case 1:
		s.concurrency = option(s, txnloop.Concurrency, 16, 32)
	default:
		s.concurrency = option(s, txnloop.Concurrency, 4, 16)
		s.gaps = setting(s, "CommitPastGaps", inAllProcesses)
	}
	maxBytes := option[int64](s, txnloop.MaxBufferedBytes, 512<<10, 512<<10, 64<<20)
	return &service{world: newWorld(t, s), maxBytes: maxBytes, usages: make(map[*txnloop.Tx]*usage)}
}

// feedTenants gives the healthy tenant a record now and then, and each of the others all its records at once.
func (s *service) feedTenants(first tenant) {
	topic, troubled := setting(s.scenario, "healthy topic", s.topics...), pick[int32](s.scenario, 1, 3)
	for step := range int32(10) {
		if step < troubled {
			t, records := first, 1000
			if step > 0 && s.oneIn(2) {
				t = pick(s.scenario, troubledTenants...)
			}
			if s.describe("tenant", t); t == fanningOut {
				records = 12
			}
			s.writeJobs(t, s.topics[0], step, records)
		}
		wait.Sleep(s.t.Context(), s.upTo(2*time.Second))
		s.writeJobs(healthy, topic, s.partitions-1, 1)
	}
}

func (s *service) writeJobs(t tenant, topic string, partition int32, n int) {
	records := make([]*kgo.Record, n)
	s.update(func() {
		for i := range records {
			j, key := &job{id: len(s.jobs), tenant: t, written: time.Now()}, i
			if t == hot || t == skewed && i%4 == 0 {
				key = 0
			}
			s.jobs = append(s.jobs, j)
			records[i] = &kgo.Record{Topic: topic, Partition: partition, Key: fmt.Append(nil, key), Value: fmt.Appendf(nil, "%-500d", j.id)}
		}
	})
	require.NoError(s.t, s.client.ProduceSync(s.t.Context(), records...).FirstErr())
	s.logf("wrote %d records, up to %v", n, s.jobs[len(s.jobs)-1])
}

// followResults notes when each result becomes visible, until the test ends.
func (s *service) followResults() {
	s.client.AddConsumeTopics(outputTopic)
	var reader sync.WaitGroup
	s.t.Cleanup(reader.Wait)
	reader.Go(func() {
		for ctx := s.t.Context(); ctx.Err() == nil; {
			for r := range s.client.PollFetches(ctx).RecordsAll() {
				j := s.jobOf(r)
				s.update(func() {
					if !j.visible.IsZero() || j.successes == 0 {
						s.errorf("%v has a second result, or that of a failed call", j)
					}
					j.visible = time.Now()
				})
			}
		}
	})
}

func (s *service) checkIsolation() {
	wait.Sleep(s.t.Context(), 2*isolationLimit)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.jobs {
		delay := j.visible.Sub(j.written)
		if j.visible.IsZero() {
			delay = time.Since(j.written)
		}
		if j.tenant == healthy && delay > isolationLimit+s.longestCall {
			s.errorf("%v has waited %v, and the longest call took %v", j, delay, s.longestCall)
		}
	}
}

// checkWaste checks that no successful call was repeated, or is left for the next process to repeat.
func (s *service) checkWaste(after string) {
	wait.Sleep(context.Background(), time.Second) // for the commit and the reader
	s.mu.Lock()
	defer s.mu.Unlock()
	var wasted []*job
	for _, j := range s.jobs {
		mayBeBehindFailure := (j.tenant == flaky || j.tenant == rateLimited) && s.concurrency > 1 && !s.commitsPastGaps()
		if j.successes > 1 || j.successes == 1 && j.visible.IsZero() && !mayBeBehindFailure {
			wasted = append(wasted, j)
		}
	}
	if len(wasted) > 0 {
		s.errorf("after %s, %d records have a successful call that is not committed; %v has succeeded %d times", after, len(wasted), wasted[0], wasted[0].successes)
	}
}

// checkHeldOutput allows one call to exceed the buffer, and each to hold a little before it is counted.
func (s *service) checkHeldOutput() {
	const uncounted = 64<<10 + fanOutSize
	if limit := int(s.maxBytes) + s.largestOutput + s.concurrency*uncounted; s.mostHeld > limit || s.held != 0 {
		s.errorf("the loop has held %d bytes of output, with a limit of %d, and %d still lack their promise", s.mostHeld, limit, s.held)
	}
}
