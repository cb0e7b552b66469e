package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/txnloop"
)

// rampUp is the time after the first commit that is not measured.
const rampUp = 400 * time.Millisecond

var errInjected = errors.New("injected handler failure")

// meter measures one run of a new group, from commit to commit.
type meter struct {
	cfg   config
	side  side
	group string
	stop  context.CancelFunc

	succeeded       []atomic.Bool // by the record's number
	calls, distinct atomic.Int64  // finished calls, and records with a successful one

	mu                 sync.Mutex // guards what follows
	firstCommit, began time.Time
	run                *report.Run
	total, records     int // committed in the run, and in its window
	usage              report.Usage
	callsPerRecord     float64
}

func measure(ctx context.Context, cfg config, s side) (*meter, error) {
	runtime.GC()
	ctx, stop := context.WithTimeout(ctx, s.window+time.Minute)
	defer stop()
	m := &meter{cfg: cfg, side: s, group: fmt.Sprint("bench-", time.Now().UnixNano()), stop: stop, succeeded: make([]atomic.Bool, cfg.n)}
	err := s.run(ctx, m)
	if err == nil && m.usage.Wall == 0 {
		err = errors.New("the run has ended before it was measured; -n may be too small")
	}
	return m, err
}

func (m *meter) rate() float64 { return float64(m.records) / m.usage.Wall.Seconds() }

// call is the work of both clients for one record. A call that fails takes as long as any other.
func (m *meter) call(r *kgo.Record) (*kgo.Record, error) {
	time.Sleep(m.cfg.call) //nolint:forbidigo // the simulated work
	m.calls.Add(1)
	if rand.Float64() < m.side.failing {
		return nil, errInjected
	}
	if !m.succeeded[binary.BigEndian.Uint64(r.Value)].Swap(true) {
		m.distinct.Add(1)
	}
	return &kgo.Record{Topic: m.cfg.out, Key: r.Key, Value: r.Value}, nil
}

// OnLoopCommit counts a transaction of txnloop.
func (m *meter) OnLoopCommit(c txnloop.Commit) { m.committed(c.Records) }

func (m *meter) committed(records int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total += records
	switch {
	case m.firstCommit.IsZero():
		m.firstCommit = time.Now()
	case m.began.IsZero() && time.Since(m.firstCommit) >= rampUp:
		m.began, m.run = time.Now(), report.Begin()
	case m.run != nil:
		m.records += records
		if time.Since(m.began) >= m.side.window {
			m.usage, m.run = m.run.Usage(), nil
			// Dividing by committed records would count calls that wait for a commit as repeated.
			m.callsPerRecord = float64(m.calls.Load()) / float64(m.distinct.Load())
			m.stop()
		}
	}
}
