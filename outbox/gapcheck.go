package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// checkGaps rewinds the floor to the gaps below an ID in which rows have been committed.
func (s *sendingWorker) checkGaps(ctx context.Context, below int64) (isRewound bool, _ error) {
	ids, ranges := s.floor.gaps.checks(below, s.lookups.limit())
	if len(ids)+len(ranges) == 0 {
		return false, nil
	}
	err := s.step(ctx, opSelect, func(ctx context.Context) (err error) {
		began := time.Now()
		if isRewound, err = s.scanGaps(ctx, ranges); err != nil {
			return err
		}
		s.lookups.scanned(time.Since(began))
		for some := range slices.Chunk(ids, maxListed) {
			late, err := s.store.headsOf(ctx, s.at, some)
			if err != nil {
				return err
			}
			for _, r := range late {
				s.floor.rewind(idRange{r.id, r.id})
				isRewound = true
			}
		}
		return nil
	})
	return isRewound, err
}

func (s *sendingWorker) scanGaps(ctx context.Context, ranges []gap) (isRewound bool, _ error) {
	for _, g := range ranges {
		hasRow, err := s.hasRowIn(ctx, g)
		if hasRow {
			s.floor.rewind(g.idRange)
			isRewound = true
		}
		// The row may have been put back. It would be found again and again until its hold is released.
		if hasRow && g.isJoined {
			err = s.reviewHolds(ctx, len(s.holds.queue))
		}
		if err != nil {
			return isRewound, err
		}
	}
	return isRewound, nil
}

// hasRowIn divides a gap for as long as the database cancels its query.
func (s *sendingWorker) hasRowIn(ctx context.Context, g gap) (bool, error) {
	hasRow, err := s.store.hasRow(ctx, g, s.skipped.names(), len(s.holds.byKey) > 0)
	if !sqltext.IsTimeout(err) || g.last-g.first < 4*margin {
		return hasRow, err
	}
	middle := g.first + (g.last-g.first)/2
	if hasRow, err = s.hasRowIn(ctx, gap{idRange{g.first, middle}, g.isJoined}); hasRow || err != nil {
		return hasRow, err
	}
	return s.hasRowIn(ctx, gap{idRange{middle + 1, g.last}, g.isJoined})
}

// lookups decides how many IDs are checked one by one. Scanning a gap is cheaper, unless the scan runs into
// rows that an old snapshot keeps alive. Its zero value is ready for use.
type lookups struct {
	lastScan time.Duration
	raisedTo int
	raisedAt time.Time
}

const (
	usualLookups = 256
	lookupCost   = 10 * time.Microsecond // generously
	raiseFor     = time.Minute           // then scans are tried again, since the snapshot may have ended
)

func (l *lookups) limit() int {
	if time.Since(l.raisedAt) < raiseFor {
		return l.raisedTo
	}
	return usualLookups
}

// scanned allows as many lookups as would have been quicker. One slow scan may be chance, so it takes two.
func (l *lookups) scanned(took time.Duration) {
	if n := min(int(min(took, l.lastScan)/lookupCost), pageRows); n > l.limit() {
		l.raisedTo, l.raisedAt = n, time.Now()
	}
	l.lastScan = took
}
