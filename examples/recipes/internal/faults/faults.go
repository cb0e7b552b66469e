//go:build unix

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/wait"
)

// The roles of what a fault hits.
const (
	worker    = "worker"
	committer = "committer"
	node      = "node"
)

type fault string

const (
	killed fault = "killed"
	frozen fault = "frozen"
	cutOff fault = "cut off"
)

// disturbance is a fault and its length. A long one outlasts a lock, a group session and a request's timeout.
type disturbance struct {
	fault  fault
	isLong bool
}

// span is a range of durations.
type span struct{ least, most time.Duration }

func (s span) draw(rnd *rand.Rand) time.Duration {
	return s.least + time.Duration(rnd.Int64N(int64(s.most-s.least)))
}

// schedule is the disturbances that a target gets in turn.
type schedule struct {
	disturbances []disturbance
	pause        span // before each
	short        span // the length of one that is not long
}

var (
	long  = span{32 * time.Second, 50 * time.Second}
	usual = schedule{
		disturbances: []disturbance{{killed, false}, {frozen, true}, {cutOff, false}, {frozen, false}, {cutOff, true}},
		pause:        span{10 * time.Second, 25 * time.Second},
		short:        span{time.Second, 8 * time.Second},
	}
)

// target is what a fault hits.
type target interface {
	// begin starts a fault, and returns whom it has hit. end undoes it.
	begin(fault, *rand.Rand) (role, name string, end func(context.Context) error, _ error)
}

// disturb gives a target the disturbances of a schedule.
func (r *run) disturb(ctx context.Context, t target, s schedule, stream uint64, until time.Time) error {
	rnd := rand.New(rand.NewPCG(r.seed, stream))
	for turn := rnd.IntN(len(s.disturbances)); wait.Sleep(ctx, s.pause.draw(rnd)); turn++ {
		if time.Now().After(until) {
			return nil
		}
		d := s.disturbances[turn%len(s.disturbances)]
		lasts := s.short.draw(rnd)
		if d.isLong {
			lasts = long.draw(rnd)
		}
		role, name, end, err := t.begin(d.fault, rnd)
		if err != nil {
			return err
		}
		log.Printf("%s %s is %s for %v", role, name, d.fault, lasts.Round(time.Second))
		wait.Sleep(ctx, lasts)
		if err := end(ctx); err != nil {
			return err
		}
		r.faults.add(role, d)
	}
	return context.Cause(ctx)
}

// nodes is a cluster of which one node at a time has a fault.
type nodes struct{ cluster *kafkatest.Cluster }

func (n *nodes) begin(f fault, rnd *rand.Rand) (role, name string, end func(context.Context) error, err error) {
	c := n.cluster
	id := 1 + rnd.IntN(c.Spec().Nodes)
	switch f {
	case killed:
		err = c.Kill(id)
		end = func(ctx context.Context) error { return c.Restart(ctx, id) }
	case frozen:
		err = c.Stop(id)
		end = func(context.Context) error { return c.Continue(id) }
	case cutOff:
		err = c.CutOff(id)
		end = func(context.Context) error { return c.Reconnect(id) }
	}
	return node, fmt.Sprint(id), end, err
}

// tally counts the faults that have happened.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func describe(role string, d disturbance) string {
	if d.isLong {
		return fmt.Sprintf("%s %s for long", role, d.fault)
	}
	return fmt.Sprintf("%s %s", role, d.fault)
}

func (t *tally) add(role string, d disturbance) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = make(map[string]int)
	}
	t.counts[describe(role, d)]++
}

// String and check are called after the faults have ended.
func (t *tally) String() string { return fmt.Sprint(t.counts) }

func (t *tally) check(hasCommitter bool, scheduleOf func(role string) schedule) error {
	roles := []string{worker, node}
	if hasCommitter {
		roles = append(roles, committer)
	}
	for _, role := range roles {
		for _, d := range scheduleOf(role).disturbances {
			if t.counts[describe(role, d)] == 0 {
				return fmt.Errorf("the run had no %s; raise -duration", describe(role, d))
			}
		}
	}
	return nil
}
