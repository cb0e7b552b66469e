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

	passed     int // waiting rows in the last poll
	reviewedAt time.Time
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
	heads   []head // of all rows from the floor's start to through
	through int64
	rows    []row // nil if only the heads were read
}

// nextBatch returns rows for writable topics. Those that cannot be decoded have an error.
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
	if hasMore = p.through < highestID; hasMore && len(ready) == 0 {
		return nil, true, nil
	}
	// The gaps are checked after the poll, so whatever was committed before one of its rows is visible.
	if len(ready) > 0 || isReviewed {
		if isRewound, err := s.checkGaps(ctx, start); isRewound || err != nil {
			return nil, true, err
		}
	}
	yielded := s.skipped.othersHadTurn()
	s.release(yielded)
	if !hasMore {
		s.skipped.keepOnly(func(topic string) bool { return s.holds.byTopic[topic] != nil })
	}
	rows, err = s.load(ctx, p, ready)
	return rows, hasMore || len(yielded) > 0 || len(rows) < len(ready), err
}

// poll reads from the floor.
func (s *sendingWorker) poll(ctx context.Context) (page, error) {
	if p, isUsable, err := s.takeAhead(ctx); isUsable || err != nil {
		return p, err
	}
	if s.readsOnlyHeads() {
		return s.readPage(ctx, s.floor.start(), s.pollHeads)
	}
	return s.readPage(ctx, s.floor.start(), func(ctx context.Context, r idRange) (page, error) { return s.pollRows(ctx, r, s.cfg.batchBytes) })
}

// readsOnlyHeads is true while some rows wait, so that passing them is cheap.
func (s *sendingWorker) readsOnlyHeads() bool {
	return s.hasNewFailure || !s.holds.isEmpty() || !s.skipped.isEmpty()
}

func (s *sendingWorker) readPage(ctx context.Context, from int64, read func(context.Context, idRange) (page, error)) (p page, _ error) {
	err := s.step(ctx, opSelect, func(ctx context.Context) error {
		return s.stride.read(ctx, s.store, from, func(r idRange) (err error) {
			p, err = read(ctx, r)
			return err
		})
	})
	return p, err
}

func (s *sendingWorker) pollRows(ctx context.Context, r idRange, maxBytes int) (page, error) {
	sel, err := s.selectRows(ctx, s.store.inRange(r), maxBytes)
	p := page{heads: make([]head, len(sel.rows)), through: r.last, rows: sel.rows}
	for i := range sel.rows {
		if p.heads[i] = (head{id: sel.rows[i].id, topic: sel.rows[i].topic}); sel.isFull {
			p.through = sel.rows[i].id
		}
	}
	s.hasNewFailure = sel.hasFailed
	return p, err
}

func (s *sendingWorker) pollHeads(ctx context.Context, r idRange) (page, error) {
	limit := margin + max(s.sizer.next(), min(4*s.passed, pageRows))
	heads, err := s.store.selectHeads(ctx, s.at, s.store.inRange(r), limit)
	if s.hasNewFailure = false; len(heads) == limit {
		r.last = heads[limit-1].id
	}
	return page{heads: heads, through: r.last}, err
}

func (s *sendingWorker) selectRows(ctx context.Context, condition sqltext.Statement, maxBytes int) (selection, error) {
	limit := s.sizer.next()
	sel, err := s.store.selectRows(ctx, s.at, condition, limit, maxBytes)
	if s.sizer.selected(len(sel.rows), sel.size); sqltext.IsTimeout(err) {
		s.sizer.shrink(limit)
	}
	if err != nil {
		s.sizer.growth.failed(limit)
	}
	return sel, err
}

func (s *sendingWorker) mustWait(r head) bool { return s.holds.hasKeyOf(r) || s.skipped.has(r.topic) }

// sortOut holds the rows of a page that must wait, and returns the IDs of the others.
func (s *sendingWorker) sortOut(p *page) (ready []int64) {
	ready = make([]int64, 0, len(p.heads))
	for i := range p.heads {
		r := &p.heads[i]
		if r.waits = s.mustWait(*r); r.waits {
			s.holds.add(*r)
		} else {
			ready = append(ready, r.id)
		}
	}
	s.passed = len(p.heads) - len(ready)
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
		sel, err := s.selectRows(ctx, s.store.among(ready[:min(len(ready), s.sizer.next())]), s.cfg.batchBytes)
		rows = sel.rows
		return err
	})
	return rows, err
}
