package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// checkGaps looks for rows that have committed late in the gaps, and rewinds the floor to those that it finds. If
// isRewound is set, the caller must poll again before it sends, or its rows could overtake the late ones.
//
// below is the ID at which the last poll began. That poll has covered the IDs from there on, so only the gaps before
// it are checked. The IDs of the latest gaps are looked up one by one as far as s.lookups allows, and the other gaps
// are scanned.
func (s *sendingWorker) checkGaps(ctx context.Context, below int64) (isRewound bool, _ error) {
	ids, ranges := s.floor.gaps.checks(below, s.lookups.limit())
	if len(ids)+len(ranges) == 0 {
		return false, nil
	}
	err := s.step(ctx, opSelect, func(ctx context.Context) (err error) {
		began := time.Now()
		isRewound, err = s.scanGaps(ctx, ranges)
		if err != nil {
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

// scanGaps rewinds the floor to each of the ranges that has a row.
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

// hasRowIn reports whether a gap has a row. If the database cancels the query, it tries each half of the gap.
func (s *sendingWorker) hasRowIn(ctx context.Context, g gap) (bool, error) {
	hasRow, err := s.store.hasRow(ctx, g, s.skipped.names(), len(s.holds.byKey) > 0)
	if !sqltext.IsTimeout(err) || g.last-g.first < 4*margin {
		return hasRow, err
	}
	middle := g.first + (g.last-g.first)/2
	hasRow, err = s.hasRowIn(ctx, gap{idRange{g.first, middle}, g.isJoined})
	if hasRow || err != nil {
		return hasRow, err
	}
	return s.hasRowIn(ctx, gap{idRange{middle + 1, g.last}, g.isJoined})
}

// lookups decides how many IDs are checked one by one. Scanning a gap is cheaper, unless the scan runs into
// rows that an old snapshot keeps alive. Its zero value is ready for use.
type lookups struct {
	lastScan time.Duration // how long the last scan of the gaps took
	raisedTo int           // the limit until raiseFor after raisedAt
	raisedAt time.Time
}

const (
	// usualLookups is the limit unless slow scans have raised it.
	usualLookups = 256
	// lookupCost is a generous estimate of the time to look up one ID.
	lookupCost = 10 * time.Microsecond
	// raiseFor is how long a raised limit lasts. Scans are then tried again, since the snapshot may have ended.
	raiseFor = time.Minute
)

// limit returns how many IDs one check may look up.
func (l *lookups) limit() int {
	if time.Since(l.raisedAt) < raiseFor {
		return l.raisedTo
	}
	return usualLookups
}

// scanned records how long a scan took, and raises the limit to as many lookups as would have been quicker. One slow
// scan may be chance, so the faster of the last two counts.
func (l *lookups) scanned(took time.Duration) {
	faster := min(took, l.lastScan)
	affordable := min(int(faster/lookupCost), pageRows)
	if affordable > l.limit() {
		l.raisedTo = affordable
		l.raisedAt = time.Now()
	}
	l.lastScan = took
}
