package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// survey is what a relay knows about the rows in its table. It is kept only in memory.
type survey struct {
	floor   floor
	holds   holds
	writers writers
	stride  stride
	lookups lookups

	lastWaiting int       // the number of waiting rows in the last poll
	reviewedAt  time.Time // when review last ran; zero makes it due
}

func newSurvey(d sqltext.Dialect) survey {
	v := survey{floor: newFloor(), holds: newHolds()}
	if d == sqltext.SQLite { // see writers
		v.floor.settle(highestID)
	}
	return v
}

// page is the result of a poll.
type page struct {
	heads   []head // the heads of all rows from the floor's start to through
	through int64  // the highest ID that the poll has covered, or highestID if it has reached the end of the table
	rows    []row  // the same rows with their records, or nil if only the heads were read
}

// nextBatch polls the table, and returns the lowest rows that do not wait. Those that cannot be decoded have an error.
// hasMore is set if the caller should poll again immediately, which may be so even if there are no rows.
func (s *sendingWorker) nextBatch(ctx context.Context) (rows []row, hasMore bool, _ error) {
	isReviewed, err := s.review(ctx)
	if err != nil {
		return nil, false, err
	}
	start := s.floor.start()
	p, err := s.poll(ctx)
	if err != nil || s.hasNewFailure {
		return nil, true, err
	}
	if err := s.lookUpTopicsOf(ctx, p.heads); err != nil {
		return nil, false, err
	}
	ready := s.sortOut(&p)
	if i := slices.IndexFunc(ready, s.floor.isStray); i >= 0 {
		s.startOver(ready[i])
		return nil, true, nil
	}
	s.floor.advance(p.heads, p.through)
	hasMore = p.through < highestID
	if hasMore && len(ready) == 0 {
		return nil, true, nil
	}
	// The gaps are checked after the poll, so whatever was committed before one of its rows is visible.
	if len(ready) > 0 || isReviewed {
		isRewound, err := s.checkGaps(ctx, start)
		if isRewound || err != nil {
			return nil, true, err
		}
	}
	yielded := s.skipped.othersHadTurn()
	s.releaseTopics(yielded)
	if !hasMore {
		s.skipped.keepOnly(func(topic string) bool { return s.holds.byTopic[topic] != nil })
	}
	rows, err = s.load(ctx, p, ready)
	isCutShort := len(rows) < len(ready)
	return rows, hasMore || len(yielded) > 0 || isCutShort, err
}

// poll returns the next page from the floor. It uses the page that was read ahead if it can.
func (s *sendingWorker) poll(ctx context.Context) (page, error) {
	p, isUsable, err := s.takeAhead(ctx)
	if isUsable || err != nil {
		return p, err
	}
	if s.readsOnlyHeads() {
		return s.readPage(ctx, s.floor.start(), s.pollHeads)
	}
	return s.readPage(ctx, s.floor.start(), func(ctx context.Context, r idRange) (page, error) { return s.pollRows(ctx, r, s.cfg.batchBytes) })
}

// readsOnlyHeads reports whether polls leave out the records. They do while some rows wait, so that passing those is cheap.
func (s *sendingWorker) readsOnlyHeads() bool {
	return s.hasNewFailure || !s.holds.isEmpty() || !s.skipped.isEmpty()
}

// readPage calls read with the IDs from one on, or with fewer after a timeout: see stride.
func (s *sendingWorker) readPage(ctx context.Context, from int64, read func(context.Context, idRange) (page, error)) (p page, _ error) {
	err := s.step(ctx, opSelect, func(ctx context.Context) error {
		return s.stride.read(ctx, s.store, from, func(r idRange) (err error) {
			p, err = read(ctx, r)
			return err
		})
	})
	return p, err
}

// pollRows reads a batch of rows in a range, with their records. It stops before a failed row, and sets hasNewFailure
// to whether there was one.
func (s *sendingWorker) pollRows(ctx context.Context, r idRange, maxBytes int) (page, error) {
	sel, err := s.selectRows(ctx, s.store.inRange(r), maxBytes)
	p := page{heads: make([]head, len(sel.rows)), through: r.last, rows: sel.rows}
	for i := range sel.rows {
		p.heads[i] = head{id: sel.rows[i].id, topic: sel.rows[i].topic}
		if sel.isFull {
			p.through = sel.rows[i].id
		}
	}
	s.hasNewFailure = sel.hasFailed
	return p, err
}

// pollHeads reads the heads of the lowest rows in a range, including failed ones, and clears hasNewFailure. The more
// rows waited in the last poll, the more it reads.
func (s *sendingWorker) pollHeads(ctx context.Context, r idRange) (page, error) {
	limit := margin + max(s.sizer.next(), min(4*s.lastWaiting, pageRows))
	heads, err := s.store.selectHeads(ctx, s.at, s.store.inRange(r), limit)
	s.hasNewFailure = false
	if len(heads) == limit {
		r.last = heads[limit-1].id
	}
	return page{heads: heads, through: r.last}, err
}

// selectRows selects as many rows as the sizer allows, and tells the sizer the result.
func (s *sendingWorker) selectRows(ctx context.Context, condition sqltext.Statement, maxBytes int) (selection, error) {
	limit := s.sizer.next()
	sel, err := s.store.selectRows(ctx, s.at, condition, limit, maxBytes)
	s.sizer.selected(len(sel.rows), sel.size)
	if sqltext.IsTimeout(err) {
		s.sizer.shrink(limit)
	}
	if err != nil {
		s.sizer.growth.failed(limit)
	}
	return sel, err
}

// mustWait reports whether a row cannot be sent now, because of its key or its topic.
func (s *sendingWorker) mustWait(r head) bool { return s.holds.hasKeyOf(r) || s.skipped.has(r.topic) }

// sortOut holds the rows of a page that must wait, and returns the IDs of the others.
func (s *sendingWorker) sortOut(p *page) (ready []int64) {
	ready = make([]int64, 0, len(p.heads))
	for i := range p.heads {
		r := &p.heads[i]
		r.waits = s.mustWait(*r)
		if r.waits {
			s.holds.add(*r)
		} else {
			ready = append(ready, r.id)
		}
	}
	s.lastWaiting = len(p.heads) - len(ready)
	return ready
}

// load returns as many of a page's ready rows as fit into a batch.
func (s *sendingWorker) load(ctx context.Context, p page, ready []int64) (rows []row, err error) {
	switch {
	case len(ready) == len(p.rows):
		return p.rows, nil
	case len(ready) == 0:
		return nil, nil
	}
	err = s.step(ctx, opSelect, func(ctx context.Context) error {
		ids := ready[:min(len(ready), s.sizer.next())]
		sel, err := s.selectRows(ctx, s.store.among(ids), s.cfg.batchBytes)
		rows = sel.rows
		return err
	})
	return rows, err
}
