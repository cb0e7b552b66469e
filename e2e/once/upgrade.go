package once

import (
	"context"
	"errors"
	"fmt"
)

// With [Config.UpgradeFrom], every process first runs the last release's own build of this program, and
// is then replaced by the current build. Building today's worker against the released library would fail
// as soon as the worker used a new name of the API. In exchange, the run must keep speaking the released
// worker's protocol: the types job, event and handOff, the texts of the points and counters, the names of
// the topics and the group, and the rules that derive an output from an input. Adding to them is safe.

// committerSlot identifies the committer where a worker's number is expected.
const committerSlot = workers

// replacement is a step of a rolling upgrade: a fault after which a process restarts with the current build.
type replacement struct {
	slot  int // a worker's number, or committerSlot
	fault fault
}

// replacements returns the steps of the rolling upgrade in order, or nil if the run has none.
//
// The last released worker is killed between its commit and its acknowledgement. A share group must then
// redeliver its records to a current worker, which duplicates them unless it honors the released claim.
func (c Config) replacements() []replacement {
	switch {
	case c.UpgradeFrom == "":
		return nil
	case c.HandOff: // with the committer in the middle, each version commits the hand-offs of both
		return []replacement{
			{3, fault{kind: kills, at: afterHandOff}},
			{1, fault{kind: kills, at: afterCommit}},
			{committerSlot, fault{kind: committerKills, at: beforeCommit}},
			{2, fault{kind: kills, at: afterHandOff}},
			{0, fault{kind: kills, at: afterCommit}},
		}
	default:
		return []replacement{
			{2, fault{kind: terms}},
			{1, fault{kind: kills, at: inTransaction}},
			{0, fault{kind: kills, at: afterCommit}},
		}
	}
}

// Stage counts the committed inputs between two replacements, by the version of the worker that processed them.
type Stage struct{ Released, Current int }

// checkStage returns an error unless each version that runs after i replacements has committed inputs since.
func (r Report) checkStage(i int) error {
	steps := len(r.Config.replacements())
	switch {
	case i >= len(r.Stages):
		return fmt.Errorf("it had no replacement %d of %d", i, steps)
	case i < steps && r.Stages[i].Released == 0:
		return fmt.Errorf("the released workers committed nothing after %d of %d replacements", i, steps)
	case i > 0 && r.Stages[i].Current == 0:
		return fmt.Errorf("the current workers committed nothing after %d of %d replacements", i, steps)
	}
	return nil
}

// checkUpgrade returns an error if the run has a rolling upgrade that is unfinished, or in which a version was idle.
func (r Report) checkUpgrade() error {
	if r.Config.UpgradeFrom == "" {
		return nil
	}
	var errs []error
	for i := range len(r.Config.replacements()) + 1 {
		errs = append(errs, r.checkStage(i))
	}
	return errors.Join(errs...)
}

// program returns the executable for a new process in slot, or "" for the current build.
func (r *run) program(slot int) string {
	if r.isUpgraded[slot].Load() {
		return ""
	}
	return r.cfg.UpgradeFrom
}

// countCommitted adds inputs that worker p has processed to the current stage of the upgrade, if there is one.
func (r *run) countCommitted(p *process, inputs int) {
	if r.cfg.UpgradeFrom == "" {
		return
	}
	r.update(func(report *Report) {
		stage := &report.Stages[len(report.Stages)-1]
		if p.Program == "" {
			stage.Current += inputs
		} else {
			stage.Released += inputs
		}
	})
}

// dueReplacement returns the next replacement once the current stage has had its share of the input, and
// commits by each version.
func (r *run) dueReplacement() (next replacement, isDue bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	steps := r.cfg.replacements()
	done := len(r.report.Stages) - 1
	if len(steps) == 0 || done == len(steps) {
		return replacement{}, false
	}
	next = steps[done]
	hasBegun := r.isUpgraded[next.slot].Load()
	hadInput := int(r.inputsDue.Load()) >= tailStart(r.cfg.Records)*(done+1)/(len(steps)+1)
	return next, !hasBegun && hadInput && r.report.checkStage(done) == nil
}

// replace restarts a released process with the current build, and begins the next stage. The process must
// have no other fault meanwhile.
func (r *run) replace(ctx, input context.Context, step replacement) error {
	r.cfg.Log("the next fault replaces a released process")
	r.isUpgraded[step.slot].Store(true)
	var err error
	switch {
	case step.slot == committerSlot:
		err = r.injectIntoCommitter(ctx, input, step.fault)
	case step.fault.kind == terms:
		err = r.terminate(ctx, step.slot)
	default:
		err = r.inject(ctx, input, step.slot, step.fault)
	}
	if err == nil && input.Err() == nil { // a fault is skipped if the input ends first
		r.update(func(p *Report) { p.Stages = append(p.Stages, Stage{}) })
	}
	return err
}
