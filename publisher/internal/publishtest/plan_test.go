package publishtest_test

import (
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	partitions    = 3
	waves         = 3
	maxBatchBytes = 2048
)

var sessionCounts = []int{1, 2, 5, 32, 64}

var topics = []string{"orders", "payments"}

// fate is what happens to a seed's first publisher.
type fate string

const (
	survives  fate = "survives"
	closed    fate = "closed"
	killed    fate = "killed"
	takenOver fate = "taken over"
)

// plan holds the choices that apply to a whole seed. The fields are exported so that fmt prints their durations.
type plan struct {
	Version int16
	Brokers int
	Latency time.Duration // of each response
	Timeout time.Duration // of a transaction

	Sessions      int
	Callers       int
	FlawPercent   int // of the calls
	CancelPercent int

	MaxRecords       int // 0 means the default
	MaxBytes         int // 0 means the default
	Linger           time.Duration
	FlushesManually  bool
	ChoosesPartition bool

	LossPercent int      // of the requests, for each kind of loss
	Outages     []outage // one for each wave, or none
	Fate        fate
	FateWave    int
}

func drawPlan(rng *rand.Rand) plan {
	p := plan{
		Version:          pick[int16](rng, 0, 2),
		Brokers:          pick(rng, 1, 3, 3),
		Latency:          pick(rng, time.Millisecond, 2*time.Millisecond, 20*time.Millisecond),
		Timeout:          pick(rng, 3*time.Second, 10*time.Second),
		Sessions:         pick(rng, sessionCounts...),
		Callers:          pick(rng, 1, 8, 12, 16, 24),
		FlawPercent:      pick(rng, 0, 5, 20),
		CancelPercent:    pick(rng, 0, 10, 40),
		MaxRecords:       pick(rng, 0, 0, 0, 0, 3, 24),
		MaxBytes:         pick(rng, 0, 0, 0, 0, 400, 2000),
		Linger:           pick(rng, 0, 5*time.Millisecond, time.Minute),
		FlushesManually:  chance(rng, 30),
		ChoosesPartition: chance(rng, 50),
		Fate:             pick(rng, survives, survives, closed, killed, takenOver),
		FateWave:         rng.IntN(waves),
	}
	if chance(rng, 25) {
		return p
	}
	p.LossPercent = pick(rng, 0, 1, 4)
	kinds := []outage{cut, blackhole, nodeKill, nodeFreeze, markerStall}
	if p.Fate == survives { // a successor cannot always find out which marker its predecessor has lost
		kinds = append(kinds, offline, offline, offline)
	}
	for range waves {
		kind := pick(rng, kinds...)
		p.Outages = append(p.Outages, kind)
		// Before TV2, a commit without a response stays unresolved if it times out and loses the abort marker.
		mustNotTimeOut := kind == offline && p.Version < 2
		if mustNotTimeOut {
			p.Timeout = 2 * time.Minute
		}
	}
	return p
}

func (p *plan) hasFaults() bool { return len(p.Outages) > 0 }

func (p *plan) hasSmallBuffer() bool { return p.MaxRecords > 0 || p.MaxBytes > 0 }

func (p *plan) publisherOpts() []publisher.Opt {
	opts := []kgo.ProducerOpt{
		kgo.DefaultProduceTopic(topics[0]),
		kgo.ProducerBatchMaxBytes(maxBatchBytes),
		kgo.ProducerLinger(p.Linger),
	}
	if p.MaxRecords > 0 {
		opts = append(opts, kgo.MaxBufferedRecords(p.MaxRecords))
	}
	if p.MaxBytes > 0 {
		opts = append(opts, kgo.MaxBufferedBytes(p.MaxBytes))
	}
	if p.FlushesManually {
		opts = append(opts, kgo.ManualFlushing())
	}
	if p.ChoosesPartition {
		opts = append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	return []publisher.Opt{
		publisher.Sessions(p.Sessions),
		publisher.ProducerOpts(opts...),
		publisher.SessionOpts(txnsession.TransactionTimeout(p.Timeout)),
	}
}

func pick[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func chance(rng *rand.Rand, percent int) bool { return rng.IntN(100) < percent }

func upTo(rng *rand.Rand, d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }

// fork returns a generator for another goroutine, whose choices then do not depend on the scheduler.
func fork(rng *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(rng.Uint64(), 0)) }
