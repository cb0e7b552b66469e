package once

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

// keys is a multiple of the number of partitions, so that each key stays in one. Each of three loops
// gets enough of them for 64 concurrent calls.
const keys = 240

// tailStart returns the start of the last part of a loop's input. That part has no poison
// records, because each dead letter needs another record's success after its first failure.
func tailStart(records int) int { return records - min(records/5, 5000) }

// isPoison reports whether a loop's handler always fails at input n. The distance is a prime, so
// that all partitions get some.
func isPoison(n, records int) bool { return n%3001 == 1000 && n < tailStart(records) }

// isRejected reports whether a loop's handler rejects input n.
func isRejected(n, records int) bool { return n%499 == 100 && !isPoison(n, records) }

// writeInput writes the numbers from 0 on, evenly over the run's duration. On a slow machine the
// tail of the input only trickles, for as long as the run needs records to arrive.
func (r *run) writeInput(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Duration+4*waitTimeout)
	defer cancel()
	written := func(_ *kgo.Record, err error) {
		if err != nil && ctx.Err() == nil {
			r.fail(fmt.Errorf("writing the input: %w", err))
		}
	}
	began := time.Now()
	for n := 0; n < r.cfg.Records; {
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("writing the input: %w", context.Cause(ctx))
		}
		share := min(1, float64(r.cfg.inputTime(time.Since(began)))/float64(r.cfg.Duration))
		due := int(share * float64(r.cfg.Records))
		if tail := tailStart(r.cfg.Records); due > tail && r.needsInput() {
			due = min(due, max(tail, n+1))
		}
		r.inputsDue.Store(int64(max(n, due)))
		for ; n < due; n++ {
			r.cl.Produce(ctx, &kgo.Record{Topic: inputTopic, Partition: int32(n % r.cfg.partitions()), Key: []byte(strconv.Itoa(n % keys)), Value: []byte(strconv.Itoa(n))}, written)
		}
	}
	return r.cl.Flush(ctx)
}

// inputTime returns up to which time the input is due after elapsed. It stands still before a burst.
func (c Config) inputTime(elapsed time.Duration) time.Duration {
	if c.Bursts > 0 && elapsed/c.Bursts%2 == 1 {
		return elapsed.Truncate(c.Bursts)
	}
	return elapsed
}

// needsInput reports whether a run of loops still lacks a kind of fault, or a poison record is not
// yet dead-lettered. A run with hand-offs or restarts needs input while it lacks a required fault. So does an
// unfinished upgrade.
func (r *run) needsInput() bool {
	if r.cfg.Loop == "" && !r.cfg.HandOff && r.cfg.Restarts == 0 {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.report.checkUpgrade() != nil {
		return true
	}
	if r.cfg.Loop == "" {
		isLacking := func(f Counter) bool { return r.report.Counters[f] == 0 && f != dropped } // those are counted at the end
		return slices.ContainsFunc(r.report.required(), isLacking)
	}
	for n, times := range r.output.times {
		if times == 0 && isPoison(n, r.cfg.Records) {
			return true
		}
	}
	lacksCut := r.cfg.CutNodeEvery > 0 && (r.report.Counters[shortCuts] == 0 || r.report.Counters[longCuts] == 0)
	return r.lacksKillPastGaps() || lacksCut || !r.hadEachFault.Load()
}
