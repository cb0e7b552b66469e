package sharesource

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
)

// blockedAfter is how long a partition must stand still behind a postponed record before it can count as blocked.
const blockedAfter = 30 * time.Second

// windowWatch finds the postponed records that block their partitions.
//
// A broker delivers only a window of offsets, which begins at the oldest unfinished record. To a member, a full window
// looks like an empty partition. The offsets that it has received do not tell either, because other members may have taken
// the rest of the window. So the watch looks up where the partition ends.
//
// Records beyond the window are not enough, because a busy retry topic always has some, and so does a backlog. The partition
// must also stand still: the member's oldest record stays the same, and it receives no other.
type windowWatch struct {
	standstills map[scheduler.IdlePartition]standstill

	window int64     // the size of the window as last read; 0 if no broker has responded yet
	readAt time.Time // when window was read
}

// standstill is a time during which an idle partition has not changed.
type standstill struct {
	since time.Time
	err   error // set once the partition is known to reach beyond the window
}

// watchPostponements reports postponed records that run into Kafka's limits, until ctx is done.
func (s *Source) watchPostponements(ctx context.Context) {
	var watch windowWatch
	for wait.Sleep(ctx, query.CheckInterval) {
		postponed := s.cfg.Postponements()
		s.reportIfBeyondLock(postponed.Longest)
		err := watch.check(ctx, s, postponed.Idle)
		s.healthMu.Lock()
		s.postponedErr = err
		s.healthMu.Unlock()
	}
	s.reportIfBeyondLock(s.cfg.Postponements().Longest) // a process that stops before its first check costs a delivery too
}

func (s *Source) reportIfBeyondLock(delay time.Duration) {
	lockDuration := door.Of(s.consumer).LockDuration()
	if lockDuration > 0 && delay > lockDuration {
		s.cfg.OnLongPostponement(delay, lockDuration)
	}
}

// check returns the error of the first idle partition that is blocked, or nil. It sends no request unless some partition has
// stood still for blockedAfter.
func (w *windowWatch) check(ctx context.Context, s *Source, idle []scheduler.IdlePartition) error {
	current := make(map[scheduler.IdlePartition]standstill, len(idle))
	var overdue []scheduler.IdlePartition
	for _, p := range idle {
		still, ok := w.standstills[p]
		if !ok {
			still.since = time.Now()
		}
		current[p] = still
		if still.err == nil && time.Since(still.since) >= blockedAfter {
			overdue = append(overdue, p)
		}
	}
	w.standstills = current
	if len(overdue) > 0 {
		w.markBlocked(ctx, s, overdue)
	}
	for _, p := range idle {
		if err := w.standstills[p].err; err != nil {
			return err
		}
	}
	return nil
}

// markBlocked sets and logs the error of each partition that reaches beyond the window. The next check repeats a lookup that
// has failed, and watchHealth reports an outage.
func (w *windowWatch) markBlocked(ctx context.Context, s *Source, partitions []scheduler.IdlePartition) {
	ends := s.stableEnds(ctx, partitions)
	w.refreshWindow(ctx, s)
	if w.window == 0 {
		return
	}
	for _, p := range partitions {
		if ends[p.Partition] <= p.Oldest+w.window {
			continue
		}
		still := w.standstills[p]
		still.err = fmt.Errorf(
			"partition %d of topic %q: offset %d is postponed, and blocks the records from offset %d on (%s): use a consumer group for long delays",
			p.Partition.Index, p.Partition.Topic, p.Oldest, p.Oldest+w.window, windowSetting)
		w.standstills[p] = still
		s.tc.Logger().Log(kgo.LogLevelWarn, "a postponed record blocks its partition", "group", s.group, "err", still.err)
	}
}

// refreshWindow reads the size of the window at most once a minute. The ACL for that is optional, and brokers log each denial.
func (w *windowWatch) refreshWindow(ctx context.Context, s *Source) {
	if time.Since(w.readAt) < time.Minute {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	if window, responded := s.settings.Int(ctx, windowSetting); responded {
		w.window = cmp.Or(window, defaultWindow)
		w.readAt = time.Now()
	}
}

// stableEnds returns the last stable offsets of those partitions whose leaders respond.
func (s *Source) stableEnds(ctx context.Context, partitions []scheduler.IdlePartition) map[scheduler.PartitionID]int64 {
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	oldest := make(map[scheduler.PartitionID]int64)
	for _, p := range partitions {
		oldest[p.Partition] = p.Oldest
	}
	return s.listEnds(ctx, request.ReadCommitted, oldest)
}
