package once

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// With [Config.Gaps], one key of each partition fails for the first part of each period. The periods
// follow the wall clock, so that all processes agree on them.
const (
	gapPeriod = 30 * time.Second
	gapTime   = 20 * time.Second
)

var errFailingKey = errors.New("injected failure of a key")

func hasFailingKey(n int) bool { return n%keys < groupPartitions }

func areKeysFailing(now time.Time) bool { return now.Sub(now.Truncate(gapPeriod)) < gapTime }

// watchGaps counts what happens while keys fail, until ctx is done.
func (r *run) watchGaps(ctx context.Context) {
	for wait.Sleep(ctx, 100*time.Millisecond) {
		if now := time.Now(); areKeysFailing(now) {
			r.watchGapsUntil(ctx, now.Truncate(gapPeriod).Add(gapTime))
		}
	}
}

// watchGapsUntil needs nothing that the loop reports or stores. An input of a failing key that is written
// from now on cannot succeed before end, so a later input of its partition that is visible by then has
// been committed past a gap.
func (r *run) watchGapsUntil(ctx context.Context, end time.Time) {
	firstGap := (int(r.inputsDue.Load())/keys + 1) * keys
	var counted [groupPartitions]int
	defer r.isPastGaps.Store(false)
	for killed := 0; wait.Sleep(ctx, 250*time.Millisecond); {
		r.mu.Lock()
		visible, killedNow := r.output.perPartitionFrom(firstGap), r.report.Counters[kills]
		r.mu.Unlock()
		if !time.Now().Before(end) {
			return
		}
		if slices.Min(counted[:]) > 0 { // whichever partitions the worker had, their next owner must skip records
			r.add(killsPastGaps, killedNow-killed)
		}
		for p := range visible {
			r.add(committedPastGaps, visible[p]-counted[p])
		}
		counted, killed = visible, killedNow
		r.isPastGaps.Store(slices.Min(counted[:]) > 0 && time.Until(end) > time.Second)
	}
}

// lacksKillPastGaps reports whether the run still needs a kill with results past a gap in each partition. r.mu is held.
func (r *run) lacksKillPastGaps() bool {
	return r.cfg.Gaps && r.cfg.NodeKills == 0 && r.report.Counters[killsPastGaps] == 0
}

// aimKill delays a kill until it is of that kind, if the run lacks one. By chance alone, eleven kills in a row can miss.
func (r *run) aimKill(input context.Context) {
	r.mu.Lock()
	isNeeded := r.lacksKillPastGaps()
	r.mu.Unlock()
	if isNeeded {
		await(input, waitTimeout, r.isPastGaps.Load)
	}
}
