package aging

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// restartUntilOver runs one process of the table's loop after another.
func (t *table) restartUntilOver(ctx context.Context) error {
	for turn := 1; !t.r.isOver(); turn++ {
		if err := t.operate(ctx, t.stayUp); err != nil {
			return err
		}
		downtime := t.downtimeAfter(turn)
		if err := wait.SleepUnlessClosed(ctx, downtime, nil); err != nil {
			return err
		}
		hasEmptySegment, err := t.r.hasEmptyOldestSegment(ctx, t.changelog())
		if err != nil {
			return err
		}
		t.r.cfg.Log("table %s restarts after %v; its oldest segment is empty: %v", t.name, downtime.Round(time.Millisecond), hasEmptySegment)
		t.count(func(report *TableReport) {
			report.Restarts++
			if hasEmptySegment {
				report.EmptySegments++
			}
			if t.cleanup.retention > 0 && downtime > t.cleanup.retention {
				report.LongDowntimes++
			}
		})
	}
	return nil
}

// stayUp returns when it is time for the next restart.
func (t *table) stayUp(ctx context.Context) error {
	uptime := between(t.restarts, 2*time.Second, 12*time.Second)
	if !t.seeksEmptySegment {
		return wait.SleepUnlessClosed(ctx, uptime, nil)
	}
	// The next cleaning merges an empty segment with its successor, so a restart at a random time would often miss it.
	for began := time.Now(); time.Since(began) < uptime; {
		if err := wait.SleepUnlessClosed(ctx, 500*time.Millisecond, nil); err != nil {
			return err
		}
		if isEmpty, err := t.r.hasEmptyOldestSegment(ctx, t.changelog()); isEmpty || err != nil {
			return err
		}
	}
	return nil
}

// downtimeAfter is less than a second, unless the changelog has a short retention. Then one downtime in four outlasts
// the retention, so that the broker deletes the whole log. Another is about as long as the expiry, so that the broker
// deletes only some of the records that the last checkpoint counts. A third is shorter than the expiry, so that values
// expire while the input waits, but none that it needs is deleted.
func (t *table) downtimeAfter(turn int) time.Duration {
	retention := t.cleanup.retention
	switch {
	case retention > 0 && turn%4 == 0:
		return between(t.restarts, retention+time.Second, retention+5*time.Second)
	case retention > 0 && turn%4 == 2:
		return between(t.restarts, t.expiry/2, retention)
	case retention > 0 && turn%4 == 3:
		return between(t.restarts, t.expiry-2*time.Second, t.expiry-time.Second)
	}
	return between(t.restarts, 0, time.Second)
}
