package worker

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/bench/report"
)

// Meter measures a loop from commit to commit, and suspends it between jobs.
type Meter struct {
	requests atomic.Int64

	mu                  sync.Mutex
	resumed             chan struct{} // nil unless the loop is suspended
	admitted, committed int           // records, since the loop started
	turn                *turn         // nil between jobs
}

// turn is the state of a Copy job.
type turn struct {
	job         Job
	firstCommit time.Time
	began       time.Time
	run         *report.Run // nil until the ramp-up is over
	sample      Sample
	isMeasured  bool
	done        chan struct{}
}

// Requested must be called for each request that the loop's clients send.
func (m *Meter) Requested() { m.requests.Add(1) }

// Admit must be called before the loop processes records. It blocks while the loop is suspended, so
// the call must come before anything of those records is produced.
func (m *Meter) Admit(records int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.resumed != nil {
		resumed := m.resumed
		m.mu.Unlock()
		<-resumed
		m.mu.Lock()
	}
	m.admitted += records
}

// Committed must be called after each commit, with the number of input records in it.
func (m *Meter) Committed(records int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.committed += records
	t := m.turn
	if t == nil || records == 0 {
		return
	}
	if !t.isMeasured {
		t.add(records, m.committed)
	}
	if !t.isMeasured {
		return
	}
	if t.job.Keep && m.resumed == nil {
		m.resumed = make(chan struct{})
	}
	// What a suspended loop has admitted must be committed before another client is measured.
	if !t.job.Keep || m.committed >= m.admitted {
		m.turn = nil
		close(t.done)
	}
}

func (t *turn) add(records, total int) {
	now := time.Now()
	switch {
	case t.firstCommit.IsZero():
		t.firstCommit = now
	case t.run == nil:
		if now.Sub(t.firstCommit) >= t.job.RampUp {
			t.began, t.run = now, report.Begin()
		}
	default:
		t.sample.Units += records
		// Near the end of the input, some partitions are exhausted.
		if now.Sub(t.began) >= t.job.Duration || total > t.job.Backlog*9/10 {
			used := t.run.Usage()
			t.sample.Wall, t.sample.CPU, t.sample.Allocs = used.Wall, used.CPU, used.Allocs
			t.isMeasured = true
		}
	}
}

// resume lets the loop continue, and measures t unless it is nil.
func (m *Meter) resume(t *turn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.turn = t
	if m.resumed != nil {
		close(m.resumed)
		m.resumed = nil
	}
}

func (m *Meter) total() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.committed
}
