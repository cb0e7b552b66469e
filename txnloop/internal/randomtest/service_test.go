package randomtest_test

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
)

// tenant is how the records of a partition behave.
type tenant string

const (
	healthy     tenant = "healthy"
	slow        tenant = "slow"
	failing     tenant = "failing"
	flaky       tenant = "flaky"
	rateLimited tenant = "rate-limited"
	misrouted   tenant = "misrouted" // its output topic is missing
	hot         tenant = "hot"       // one key
	skewed      tenant = "skewed"    // every fourth record has the same key
	backlogged  tenant = "backlogged"
	fanningOut  tenant = "fanning-out"
)

var troubledTenants = []tenant{slow, failing, flaky, rateLimited, misrouted, hot, skewed, backlogged, fanningOut}

const (
	rateLimitDelay            = 3 * time.Second
	fanOutRecords, fanOutSize = 16, 32 << 10
)

// job is a record of a tenant. Its value, and that of its result, begins with its ID.
type job struct {
	id      int
	tenant  tenant
	written time.Time

	// These are guarded by world.mu.
	tries, successes   int
	notBefore, visible time.Time
}

func (j *job) String() string { return fmt.Sprintf("record %d of a %s tenant", j.id, j.tenant) }

// usage is what a call has taken so far.
type usage struct {
	began  time.Time
	output int
}

// service is the handler of TestTenants.
type service struct {
	*world

	maxBytes int64

	// These are guarded by world.mu.
	jobs        []*job
	usages      map[*txnloop.Tx]*usage
	longestCall time.Duration
	// Output is held from Produce until its promise.
	held, mostHeld, largestOutput int
}

func (s *service) jobOf(r *kgo.Record) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	var id int
	if _, err := fmt.Sscan(string(r.Value[:min(len(r.Value), 10)]), &id); err != nil {
		s.errorf("%s/%d@%d has the value %.20q", r.Topic, r.Partition, r.Offset, r.Value)
	}
	return s.jobs[id]
}

func (s *service) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	j := s.jobOf(r)
	s.update(func() {
		if s.usages[tx] == nil {
			s.usages[tx] = &usage{began: time.Now()}
		}
		if j.tries++; time.Now().Before(j.notBefore) {
			s.errorf("%v is retried %v before the end of RetryAfter", j, time.Until(j.notBefore))
		}
	})
	s.logf("%v (%s/%d@%d), probe %v", j, r.Topic, r.Partition, r.Offset, tx.IsProbe())
	out := &kgo.Record{Topic: outputTopic, Value: fmt.Append(nil, j.id)}
	switch j.tenant {
	case misrouted:
		out.Topic = "missing"
	case fanningOut:
		s.fanOut(ctx, tx)
	}
	tx.Produce(ctx, out, nil)
	clear(out.Value)
	wait.Sleep(ctx, s.workOf(j.tenant))

	s.mu.Lock()
	defer s.mu.Unlock()
	s.longestCall = max(s.longestCall, time.Since(s.usages[tx].began))
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case j.tenant == failing, j.tenant == flaky && j.id%10 == 5 && j.tries == 1:
		return txnloop.Retriable(errTrouble)
	case j.tenant == rateLimited && j.tries == 1:
		j.notBefore = time.Now().Add(rateLimitDelay)
		return txnloop.RetryAfter(errTrouble, rateLimitDelay)
	case j.tenant != misrouted && !tx.IsProbe():
		j.successes++
	}
	return nil
}

func (s *service) workOf(t tenant) time.Duration {
	switch {
	case t == healthy:
		return time.Millisecond
	case t == slow:
		return 1500 * time.Millisecond
	case s.concurrency > 1:
		return 250 * time.Millisecond
	}
	return 50 * time.Millisecond
}

func (s *service) fanOut(ctx context.Context, tx *txnloop.Tx) {
	for i := 0; i < fanOutRecords && ctx.Err() == nil; i++ {
		tx.Produce(ctx, &kgo.Record{Topic: bulkTopic, Value: bulk[:fanOutSize]}, func(*kgo.Record, error) {
			s.update(func() { s.held -= fanOutSize })
		})
		s.update(func() {
			u := s.usages[tx]
			s.held, u.output = s.held+fanOutSize, u.output+fanOutSize
			s.mostHeld, s.largestOutput = max(s.mostHeld, s.held), max(s.largestOutput, u.output)
		})
	}
}
