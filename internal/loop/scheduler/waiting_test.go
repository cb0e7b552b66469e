package scheduler_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// A record waits for 2.9 s, and its call then runs across a check for congestion.
func TestWaitingOnPurposeIsNoCongestion(t *testing.T) {
	const wait, step = 2900 * time.Millisecond, 50 * time.Millisecond
	for name, batchWait := range map[string]time.Duration{"batch": wait, "postponement": 0} {
		t.Run(name, func(t *testing.T) {
			s := scheduler.New(scheduler.Config[int]{
				Concurrency: 1, MaxRecords: 10, MaxBytes: 1 << 20, MaxBackoff: time.Second, CommitWhenIdle: true, BatchWait: batchWait,
				Detach: func(values []int) []int { return values },
			})
			id := scheduler.PartitionID{Topic: "a"}
			s.Note(start, scheduler.Assigned{Partitions: []scheduler.Offset{{Partition: id}}})
			actions, _ := s.Step(start, scheduler.Fetched[int]{Batches: []scheduler.Batch[int]{
				{Partition: id, Records: []scheduler.Record[int]{{Value: 1}}, Next: scheduler.Position{Offset: 1}},
			}})
			for _, a := range actions {
				if a, ok := a.(scheduler.StartCall[int]); ok {
					res := scheduler.Result[int]{Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Postponed}, RetryAfter: wait}
					s.Note(start, scheduler.CallDone[int]{Call: a.Call, Result: res})
				}
			}
			for d := step; d <= 3500*time.Millisecond; d += step {
				s.Step(start.Add(d), scheduler.Tick{})
				require.Equal(t, d >= wait, s.Status(start.Add(d)).Running == 1, "after %v", d)
				require.Equal(t, d == 3500*time.Millisecond, s.IsCongested(), "after %v", d)
			}
		})
	}
}
