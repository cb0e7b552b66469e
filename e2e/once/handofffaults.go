package once

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// committerRest is how long the committer works between two faults.
const committerRest = 3 * time.Second

// targetedAtHandOffs replaces targeted in a run with hand-offs. A worker that is killed after Prepare
// leaves a transaction that nobody ends before its timeout.
var targetedAtHandOffs = []fault{
	{kind: stops, at: afterPoll},
	{kind: kills, at: afterHandOff},
	{kind: stops, at: afterHandOff},
	{kind: kills, at: afterCommit},
	{kind: stops, at: afterPoll},
	{kind: stops, at: afterPrepare},
	{kind: kills, at: afterClaim},
	{kind: kills, at: afterHandOff},
	{kind: stops, at: afterClaim},
	{kind: kills, at: afterPrepare},
	{kind: stops, at: beforeCommit},
}

// committerFaults is the cycle of the committer's faults.
var committerFaults = []fault{
	{kind: committerKills, at: beforeCommit},
	{kind: committerStops, at: beforeCommit, lasts: 2 * lock},
	{kind: committerKills, at: afterCommit},
	{kind: committerStops, at: nowhere, lasts: lock + lock/4},
	{kind: committerKills, at: nowhere},
	{kind: committerStops, at: afterCommit, lasts: 2 * lock},
	{kind: committerKills, at: nowhere},
	{kind: committerLongStops, at: beforeCommit, lasts: handOffTimeout + lock},
}

// reaches reports whether a worker with this role ever gets to a point.
func (r role) reaches(at point) bool {
	switch at {
	case afterPrepare, afterHandOff:
		return r != commitsItself
	case afterCommit:
		return r != closesSession
	default:
		return true
	}
}

// disturbCommitter kills and stops the committer until input is done. If it returns nil, the committer
// is running.
func (r *run) disturbCommitter(ctx, input context.Context) error {
	for i := 0; wait.Sleep(input, committerRest); i++ {
		if step, isDue := r.dueReplacement(); isDue && step.slot == committerSlot {
			if err := r.replace(ctx, input, step); err != nil || !wait.Sleep(input, committerRest) {
				return err
			}
		}
		if err := r.injectIntoCommitter(ctx, input, committerFaults[i%len(committerFaults)]); err != nil {
			return err
		}
	}
	return nil
}

// injectIntoCommitter skips a targeted fault if the input ends before the committer reaches its point.
func (r *run) injectIntoCommitter(ctx, input context.Context, f fault) error {
	p := r.committer
	if _, ok := r.halt(input, p, f); !ok {
		return nil
	}
	r.add(f.kind, 1)
	if f.kind == committerKills {
		r.cfg.Log("the committer is killed %s", f.at)
		p.Kill()
		return r.startCommitter()
	}

	r.cfg.Log("the committer is stopped %s for %v", f.at, f.lasts)
	if err := p.Freeze(); err != nil {
		return err
	}
	wait.Sleep(ctx, f.lasts)
	r.cfg.Log("the committer wakes")
	if err := p.Resume(); err != nil {
		return err
	}
	p.haltAt(nowhere) // only now, because hand-offs may have filled its stdin
	return nil
}
