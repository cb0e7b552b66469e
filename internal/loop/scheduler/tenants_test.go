package scheduler_test

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/testkit"
)

// TestTenants checks rules 10 and 11, which take more records and time than TestSimulation has. Each
// partition is a tenant. The last is healthy, and the others get a trouble at a random time.
func TestTenants(t *testing.T) {
	first, seeds := testkit.Seeds(t, 50)
	for i := range seeds {
		checkTenants(t, first+i)
	}
}

func TestTenantsThatNeedAnException(t *testing.T) {
	for name, seed := range map[string]uint64{
		"first slow calls of two topics":            1923433111,
		"batch with a slow and a failing partition": 1923433146,
	} {
		t.Run(name, func(t *testing.T) {
			s := checkTenants(t, seed)
			assert.Greater(t, s.longestDelay, 2*time.Second+s.longestCall, "the seed no longer needs an exception")
		})
	}
}

func checkTenants(t *testing.T, seed uint64) *service {
	t.Helper()
	s := newRandomService(seed)
	s.delays = new(delayLog)
	s.run()
	about := fmt.Sprintf("repeat with KTXN_SEED=%d: %s", seed, s)
	assert.Less(t, s.longestDelay, neverDelivered, "rule 10; %s", about)
	assert.Zero(t, s.delays.excess(s.tenants[len(s.tenants)-1], s.longestCall), "rule 10; %s", about)
	assert.Zero(t, s.wasted, "rule 11; %s", about)
	assert.LessOrEqual(t, s.mostBytes, s.cfg.MaxBytes+jobSize, about)
	for _, tenant := range s.tenants {
		assert.Positive(t, tenant.calls, "a %s tenant starves; %s", tenant.trouble, about)
	}
	return s
}

func TestKeysThatComeInStreaksRunConcurrently(t *testing.T) {
	s := newConcurrentService()
	importer := s.addTenant(backloggedTenant)
	importer.end, importer.keyOf = 100_000, func(offset int64) int64 { return offset / 50 }
	s.run()
	const perSecond = 64 * 5
	assert.Greater(t, importer.calls, 60*perSecond*9/10)
	assert.Less(t, s.wasted, 5*perSecond)
}

func TestOneSlowCallDoesNotEndADrain(t *testing.T) {
	s := newConcurrentService()
	skewed := s.addTenant(skewedTenant)
	skewed.end, skewed.timeOf = 10_000, func(offset int64) time.Duration {
		if offset != 1000 {
			return 100 * time.Millisecond
		}
		s.clock.after(time.Second+time.Millisecond, func() { s.post(scheduler.Stop{}) })
		return time.Second
	}
	s.run()
	assert.Zero(t, s.wasted)
}

func TestOutputBehindASlowKeyLeavesRoomForOthers(t *testing.T) {
	s := newConcurrentService()
	slow := s.addTenant(backloggedTenant)
	slow.end, slow.output, slow.keyOf = 10_000, 20_000, func(offset int64) int64 { return max(offset, 3) }
	slow.timeOf = func(offset int64) time.Duration {
		if offset <= 3 {
			return 10 * time.Second
		}
		return 5 * time.Millisecond
	}
	s.addHealthy(20 * time.Millisecond).timeOf = func(int64) time.Duration { return 100 * time.Millisecond }
	s.run()
	assert.Less(t, s.longestDelay, 2*time.Second)
}

func TestTopicThatTurnsSlowDelaysNoOtherTopic(t *testing.T) {
	for name, c := range map[string]struct {
		concurrency, partitions int
		records                 int64 // of each partition
		recordTime              time.Duration
		isEach                  bool
	}{
		"each":                   {1, 12, 20, time.Second, true},
		"each, one record":       {1, 24, 1, time.Second, true},
		"batches":                {1, 12, 500, 6 * time.Millisecond, false},
		"concurrent":             {4, 24, 20, time.Second, false},
		"concurrent, one record": {4, 48, 1, time.Second, false},
	} {
		for history, quick := range map[string]int64{"new": 0, "was quick": 5} {
			for _, every := range []time.Duration{5 * time.Millisecond, 5100 * time.Millisecond} {
				t.Run(fmt.Sprint(name, ", ", history, ", beside a record every ", every), func(t *testing.T) {
					s := newConcurrentService()
					s.setConcurrency(c.concurrency)
					s.isEach, s.topic = c.isEach, "slow"
					for range c.partitions {
						p := s.addTenant(slowTenant)
						p.end, p.timeOf = quick, func(offset int64) time.Duration {
							if offset < quick {
								return time.Microsecond
							}
							return c.recordTime
						}
						s.clock.after(5*time.Second, func() { p.end += c.records })
					}
					s.topic = "healthy"
					s.addHealthy(every).timeOf = func(int64) time.Duration { return 100 * time.Microsecond }
					s.run()
					assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
				})
			}
		}
	}
}

// A bulk insert takes as long for one record as for 500. Calls of one partition each would fall behind.
func TestCallsOfAFixedCostStayFull(t *testing.T) {
	for _, from := range []time.Duration{0, 5 * time.Second} {
		for _, every := range []time.Duration{300 * time.Millisecond, 3 * time.Second} {
			s := newConcurrentService()
			s.setConcurrency(1)
			s.clock.after(from, func() { s.callCost = time.Second })
			for i := range 100 {
				s.addHealthy(every + every*time.Duration(i)/100).timeOf = func(int64) time.Duration { return 0 }
			}
			s.run()
			assert.Less(t, s.longestDelay, 6*time.Second, "from %v on, with a record every %v", from, every)
		}
	}
}

type trouble string

const (
	healthyTenant    trouble = "healthy"
	slowTenant       trouble = "slow"
	failingTenant    trouble = "failing"
	flakyTenant      trouble = "flaky"
	hotTenant        trouble = "hot"    // one key
	skewedTenant     trouble = "skewed" // every tenth record has the same key
	backloggedTenant trouble = "backlogged"

	jobSize = 1000

	neverDelivered = time.Hour // the delay of a healthy record that is not committed before the service stops
)

type tenant struct {
	id      scheduler.PartitionID
	trouble trouble
	arrived []time.Duration // of each record, if it is healthy
	calls   int

	calledAt, standstill time.Duration // when its last call began, and the longest time between two

	// These override what its trouble implies.
	keyOf  func(int64) int64
	timeOf func(int64) time.Duration
	fails  func(int64) bool
	output int64

	end, position   int64
	buffered        int64 // the end of its part of the source's response
	isPaused, keeps bool
	servedAt        int64
	rewinds         int
}

type job struct {
	*tenant

	offset int64
}

func (j job) key() (uint64, bool) {
	if j.keyOf != nil {
		return uint64(j.keyOf(j.offset)), true
	}
	if j.trouble == hotTenant || j.trouble == skewedTenant && j.offset%10 == 0 {
		return 0, true
	}
	return uint64(j.offset), true
}

// service runs a scheduler on a source that works like kgo: it fetches again only when its last
// response has been taken, and drops the records of paused partitions unless it is to keep them.
type service struct {
	clock    world // for its timers
	cfg      scheduler.Config[job]
	sched    *scheduler.Scheduler[job]
	tenants  []*tenant
	topic    string        // of the next tenant
	callCost time.Duration // besides that of its records
	isEach   bool
	fetch    *scheduler.Fetch

	responseRecords      int64 // 0: no limit
	batchRecords         int64 // 0: each part is one batch
	fetched, mostArrived int64

	uncommitted               map[job]bool // their calls have succeeded
	delivered, wasted         int
	longestDelay, longestCall time.Duration
	mostBytes                 int64
	delays                    *delayLog // optional
}

func (s *service) String() string {
	return fmt.Sprintf("concurrency=%d records=%d bytes=%d each=%t gaps=%t: %s", s.cfg.Concurrency, s.cfg.MaxRecords, s.cfg.MaxBytes, s.isEach,
		s.cfg.FitsGaps != nil, join(s.tenants, func(t *tenant) string { return string(t.trouble) }))
}

// newConcurrentService has no tenants yet, and stops after a minute.
func newConcurrentService() *service { return newServiceFor(time.Minute) }

func newServiceFor(runTime time.Duration) *service {
	s := &service{uncommitted: make(map[job]bool)}
	s.cfg = scheduler.Config[job]{
		Ordering: scheduler.ByKey, Key: job.key, Detach: slices.Clone[[]job], Concurrency: 64, MaxRecords: 500, MaxBytes: 64 << 20,
		CommitWhenIdle: true, RetryFor: time.Minute, MaxBackoff: time.Second, CallTimeout: time.Minute, StopTimeout: time.Minute,
	}
	s.sched = scheduler.New(s.cfg)
	s.clock.after(runTime, func() { s.post(scheduler.Stop{}) })
	return s
}

// setConcurrency replaces the scheduler, so it must precede the tenants.
func (s *service) setConcurrency(n int) {
	if s.cfg.Concurrency = n; n == 1 {
		s.cfg.Ordering, s.cfg.IsolateRetries = scheduler.ByPartition, true
	}
	s.sched = scheduler.New(s.cfg)
}

func newRandomService(seed uint64) *service {
	s := newConcurrentService()
	w := &s.clock
	w.rand = rand.New(rand.NewPCG(seed, 0))
	concurrency := pick(w, 1, 1, 4, 32)
	s.cfg.MaxRecords, s.cfg.MaxBytes, s.isEach = pick(w, 10, 100), pick[int64](w, 2000, 8000)*jobSize, w.oneIn(2)
	s.batchRecords = 100
	if concurrency > 1 && w.oneIn(3) {
		s.cfg.FitsGaps = func(scheduler.Offset) bool { return true }
	}
	s.setConcurrency(concurrency)
	for range pick(w, 1, 3, 8) {
		s.topic = pick(w, "a", "a", "b")
		t := s.addTenant(pick(w, slowTenant, failingTenant, flakyTenant, hotTenant, skewedTenant, backloggedTenant))
		w.after(w.upTo(pick(w, 0, 5*time.Second)), func() { t.end = 100_000 })
	}
	s.topic = pick(w, "a", "b")
	s.addHealthy(pick(w, 200*time.Millisecond, 3*time.Second))
	return s
}

func (s *service) addHealthy(every time.Duration) *tenant {
	t := s.addTenant(healthyTenant)
	for at := every; at < 40*time.Second; at += every {
		s.clock.after(at, func() { t.end, t.arrived = t.end+1, append(t.arrived, at) })
	}
	s.clock.after(time.Minute-time.Second, func() {
		if s.delivered < len(t.arrived) {
			s.longestDelay = neverDelivered
		}
	})
	return t
}

func (s *service) addTenant(kind trouble) *tenant {
	t := &tenant{id: scheduler.PartitionID{Topic: s.topic, Index: int32(len(s.tenants))}, trouble: kind}
	s.tenants = append(s.tenants, t)
	s.post(scheduler.Assigned{Partitions: []scheduler.Offset{{Partition: t.id}}})
	return t
}

func (s *service) run() {
	for w := &s.clock; !w.exited; {
		if !w.runTimer() {
			w.now = w.wakeAt
			s.post(scheduler.Tick{})
		}
	}
	for j := range s.uncommitted {
		if j.trouble != flakyTenant { // one of its records may fail too often for a drain
			s.wasted++
		}
	}
}

func (s *service) post(e scheduler.Event) {
	w := &s.clock
	actions, wakeAt := s.sched.Step(start.Add(w.now), e)
	w.wakeAt, s.mostBytes = max(0, wakeAt.Sub(start)), max(s.mostBytes, s.sched.Bytes())
	s.mostArrived = max(s.mostArrived, s.sched.ArrivedBytes())
	for _, a := range actions {
		switch a := a.(type) {
		case scheduler.Fetch:
			s.fetch = &a
			w.after(0, s.poll)
		case scheduler.PauseFetch:
			s.tenants[a.Partition.Index].isPaused, s.tenants[a.Partition.Index].keeps = true, a.KeepsFetched
		case scheduler.ResumeFetch:
			s.tenants[a.Partition.Index].isPaused = false
		case scheduler.Rewind:
			t := s.tenants[a.To.Partition.Index]
			t.position, t.buffered, t.rewinds = a.To.Position.Offset, 0, a.Serial
		case scheduler.StartCall[job]:
			s.call(a.Call)
		case scheduler.Commit[job]:
			w.after(20*time.Millisecond, func() { s.commit(a) })
		case scheduler.Exit:
			w.exited = true
		}
	}
}

func (s *service) poll() {
	e := scheduler.Fetched[job]{PartBytes: s.partRecords() * jobSize}
	room := min(int64(s.fetch.Records), max(1, s.fetch.Bytes/jobSize))
	for _, t := range s.tenants {
		if t.isPaused && !t.keeps && room > 0 {
			t.buffered = 0
		}
		b := scheduler.Batch[job]{Partition: t.id, Rewinds: t.rewinds, End: t.end}
		for ; room > 0 && t.position < t.buffered; room, t.position = room-1, t.position+1 {
			b.Records = append(b.Records, scheduler.Record[job]{Value: job{t, t.position}, Offset: t.position, Size: jobSize})
		}
		if b.Next.Offset = t.position; b.Records != nil {
			e.Batches = append(e.Batches, b)
		}
		e.More, e.HeldBytes = e.More || t.position < t.buffered, e.HeldBytes+max(0, t.buffered-t.position)*jobSize
		if s.fetch.ListsEnds {
			e.Ends = append(e.Ends, scheduler.Offset{Partition: t.id, Position: scheduler.Position{Offset: t.end}})
		}
	}
	if !e.More {
		e.Turnover = true
		s.respond()
	}
	if e.Batches == nil {
		s.clock.after(20*time.Millisecond, s.poll)
		return
	}
	s.post(e)
}

// partRecords returns the most records that a response has for one partition. Like a real source, it never exceeds a quarter
// of MaxBytes, and divides no batch.
func (s *service) partRecords() int64 {
	most := min(2000, s.cfg.MaxBytes/4/jobSize)
	if s.batchRecords == 0 || s.fetch.Parts.Bytes == 0 {
		return most
	}
	return min(most, max(s.batchRecords, s.fetch.Parts.Bytes/jobSize))
}

// respond is the broker's next response. As in a fetch session, the partitions that get records go last in the next.
func (s *service) respond() {
	room := cmp.Or(s.responseRecords, math.MaxInt64)
	for _, t := range slices.SortedStableFunc(slices.Values(s.tenants), func(t, u *tenant) int { return cmp.Compare(t.servedAt, u.servedAt) }) {
		if n := min(t.end-t.position, s.partRecords(), room); !t.isPaused && n > 0 {
			s.fetched, room = s.fetched+n, room-n
			t.buffered, t.servedAt = t.position+n, s.fetched
		}
	}
}

func (s *service) call(c *scheduler.Call[job]) {
	took := s.callCost
	res, finished := scheduler.Result[job]{Marks: make(map[job]scheduler.Mark)}, 0
	for _, j := range c.Records {
		if res.Failure != nil || s.isEach && took > scheduler.SlowCall {
			res.Marks[j] = scheduler.Mark{Verdict: scheduler.Requeue}
			continue
		}
		j.calls++
		j.standstill = max(j.standstill, s.clock.now-j.calledAt)
		j.calledAt = s.clock.now
		took += s.timeOf(j)
		failsByChance := j.trouble == flakyTenant && (s.isEach || len(c.Records) == 1) && s.clock.oneIn(50)
		if j.trouble == failingTenant || failsByChance || j.fails != nil && j.fails(j.offset) {
			res.Marks[j] = scheduler.Mark{Verdict: scheduler.Retry, Err: errHandler}
			res.Retriable, res.Failure = true, &scheduler.Failure{Err: errHandler}
			continue
		}
		finished++
		res.OutputBytes += j.output
	}
	if res.Failure != nil && (finished == 0 || !s.isEach) {
		res.Undo, res.Mark, res.Marks, finished = true, scheduler.Mark{Verdict: scheduler.Retry, Err: errHandler}, nil, 0
		if s.isEach {
			res.Culprit = c.Records[0]
		}
	}
	for _, j := range c.Records[:finished] {
		if s.uncommitted[j] {
			s.wasted++
		}
		s.uncommitted[j] = true
	}
	if s.delays != nil {
		called := c.Records
		if s.isEach {
			called = called[:finished] // a failure is no excuse, since it names its record
		}
		s.delays.noteCall(period{s.clock.now, s.clock.now + took}, called, res.Undo)
	}
	s.longestCall, res.CommitBy = max(s.longestCall, took), c.Began.Add(100*time.Millisecond)
	s.clock.after(took, func() { s.post(scheduler.CallDone[job]{Call: c, Result: res}) })
}

func (s *service) timeOf(j job) time.Duration {
	switch {
	case j.timeOf != nil:
		return j.timeOf(j.offset)
	case j.trouble == healthyTenant:
		return time.Millisecond
	case s.cfg.Concurrency > 1 && j.trouble == slowTenant:
		return 3 * time.Second
	case s.cfg.Concurrency > 1:
		return 200 * time.Millisecond
	case j.trouble == slowTenant:
		return 40 * time.Millisecond
	}
	return 5 * time.Millisecond
}

func (s *service) commit(c scheduler.Commit[job]) {
	for _, call := range c.Calls {
		for _, j := range call.Accepted {
			if delete(s.uncommitted, j); j.trouble == healthyTenant {
				s.delivered, s.longestDelay = s.delivered+1, max(s.longestDelay, s.clock.now-j.arrived[j.offset])
				if s.delays != nil {
					s.delays.waits = append(s.delays.waits, period{j.arrived[j.offset], s.clock.now})
				}
			}
		}
	}
	s.post(scheduler.Done[job]{})
}
