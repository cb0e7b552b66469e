package once

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/wait"
)

// overtakeLimit bounds each wait during a stop after the poll. Nodes may be down meanwhile.
const overtakeLimit = 20 * time.Second

// fault is what is done to a worker.
type fault struct {
	kind  Counter // kills or stops; see also loopFaults and committerFaults
	at    point
	lasts time.Duration // if it is a stop or an outage
}

// targeted lists the faults that every third fault cycles through. The first causes a
// redelivery that must be suppressed, and the second a duplicate that must be aborted.
var targeted = []fault{
	{kind: kills, at: afterCommit},
	{kind: stops, at: afterPoll},
	{kind: kills, at: afterClaim},
	{kind: stops, at: beforeCommit},
	{kind: kills, at: afterCommit},
	{kind: stops, at: afterPoll},
	{kind: kills, at: afterOutput},
	{kind: kills, at: beforeCommit},
	{kind: stops, at: afterClaim},
	{kind: kills, at: afterCommit},
}

// schedule says when the workers' faults begin, and which of them are targeted.
type schedule struct {
	interval      time.Duration
	targetedEvery int
	targeted      []fault
}

func (c Config) schedule() schedule {
	if c.HandOff {
		// No successor aborts the transaction of a killed worker, so its claim blocks the others until
		// the timeout. With more frequent kills, the workers would do little but wait.
		return schedule{interval: 4 * time.Second, targetedEvery: 2, targeted: targetedAtHandOffs}
	}
	return schedule{interval: 2 * time.Second, targetedEvery: 3, targeted: targeted}
}

// chooseFault returns the i-th fault. Some stops outlast the group's session timeout too.
func (s schedule) chooseFault(rng *rand.Rand, i int) fault {
	f := fault{kind: kills, at: nowhere}
	if i%s.targetedEvery == 0 {
		f = s.targeted[i/s.targetedEvery%len(s.targeted)]
	} else if rng.IntN(3) == 0 {
		f.kind = stops
	}
	f.lasts = lock + lock/4 + time.Duration(rng.Int64N(int64(3*time.Second)))
	return f
}

// disturbWorkers starts faults on a schedule until input is done. Faults overlap, but
// each worker has at most one at a time. If it returns nil, all workers are running.
func (r *run) disturbWorkers(ctx, input context.Context) error {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 0))
	var faults errgroup.Group
	var taken [workers]atomic.Bool
	start := func(n int, inject func() error) {
		taken[n].Store(true)
		faults.Go(func() error {
			defer taken[n].Store(false)
			return inject()
		})
	}
	plan := r.cfg.schedule()
	began := time.Now()
	for i := 0; wait.Sleep(input, time.Until(began.Add(time.Duration(i+1)*plan.interval))); i++ {
		if step, isDue := r.dueReplacement(); isDue && step.slot != committerSlot && !taken[step.slot].Load() {
			start(step.slot, func() error { return r.replace(ctx, input, step) })
		}
		f, order := plan.chooseFault(rng, i), rng.Perm(workers)
		free := -1
		if !await(input, r.cfg.Duration, func() bool {
			free = slices.IndexFunc(order, func(n int) bool {
				isEligible := r.cfg.role(n).reaches(f.at) && !r.isSpared(n, f)
				return isEligible && !taken[n].Load()
			})
			return free >= 0
		}) {
			break
		}
		n := order[free]
		start(n, func() error { return r.inject(ctx, input, n, f) })
	}
	return faults.Wait()
}

// isSpared keeps worker 0 alive until the first trim. A log that grows slowly is trimmed only by a
// member that has lived for up to 20 s, which a short run would leave to luck.
func (r *run) isSpared(n int, f fault) bool {
	return n == 0 && f.kind == kills && !r.cfg.NoClaimLog && r.counter(trims) == 0
}

// halt waits until p has reached the point of f, and returns the value of a record that p holds there. It
// returns false if the input ends first.
func (r *run) halt(input context.Context, p *process, f fault) (held string, ok bool) {
	if f.at == nowhere {
		return "", true
	}
	p.haltAt(f.at)
	select {
	case held = <-p.halted:
		r.add(f.kind.at(f.at), 1)
		return held, true
	case <-input.Done():
		p.haltAt(nowhere)
		return "", false
	}
}

// inject applies a fault to worker n. A targeted fault is skipped if the input ends before
// the worker reaches its point.
func (r *run) inject(ctx, input context.Context, n int, f fault) error {
	p := r.workers[n]
	held, ok := r.halt(input, p, f)
	if !ok {
		return nil
	}
	r.add(f.kind, 1)
	if f.kind == kills {
		r.cfg.Log("worker %d is killed %s", n, f.at)
		killedAt := time.Now()
		p.Kill()
		if err := r.startWorker(n); err != nil || f.at != inTransaction {
			return err
		}
		return r.measureStandstill(ctx, killedAt, held)
	}

	r.cfg.Log("worker %d is stopped %s", n, f.at)
	if err := p.Freeze(); err != nil {
		return err
	}
	wait.Sleep(ctx, f.lasts)
	if f.at == afterPoll { // the worker wakes with a record that another one has committed
		await(ctx, overtakeLimit, func() bool { return r.isInOutput(held) })
	}
	r.cfg.Log("worker %d wakes", n)
	before := p.transactions.Load()
	p.haltAt(nowhere)
	if err := p.Resume(); err != nil {
		return err
	}
	if f.at == afterPoll { // no kill may keep it from trying to commit the record again
		await(ctx, overtakeLimit, func() bool { return p.transactions.Load() > before })
	}
	return nil
}
