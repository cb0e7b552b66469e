package outbox

import (
	"context"
	"sync"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// During a backlog, a relay reads the rows above a batch while Kafka commits that batch (rule 18). The read leaves
// the floor and the holds alone. It only stands in for the upper part of the next poll, which then judges its rows
// like any others.
//
// The batch is still deleted before the next one is sent, while Kafka writes its markers. Deleting it during the next
// commit was rejected: a crash could then leave two receipts to apply, and compaction keeps only the last for good.

// pageAhead is the rows from an ID on, as they were before the batch below them was deleted.
type pageAhead struct {
	page

	from  int64
	final int64 // the floor's, before the read
	err   error
}

// readAheadBytes returns the size of the largest batch during which the next one is read. Beside a larger batch, the
// next one might not fit, and a query that is cut short costs its connection.
func readAheadBytes(batchBytes int) int { return batchBytes / 4 }

// readAhead starts to read the rows above a batch, if that is worthwhile. Until wait has returned, the caller must
// leave the survey and the sizer alone.
func (s *sendingWorker) readAhead(ctx context.Context, batch []row) (wait func()) {
	size := 0
	for i := range batch {
		size += batch[i].size
	}
	isSmall := len(batch) < fewRows // reading it takes no longer than the extra statement of takeAhead
	isLarge := size > readAheadBytes(s.cfg.batchBytes)
	if isSmall || isLarge || s.readsOnlyHeads() {
		return func() {}
	}
	a := &pageAhead{from: batch[len(batch)-1].id + 1, final: s.floor.final}
	var reading sync.WaitGroup
	reading.Go(func() {
		a.page, a.err = s.readPage(ctx, a.from, func(ctx context.Context, r idRange) (page, error) { return s.pollRows(ctx, r, s.cfg.batchBytes-size) })
	})
	return func() {
		reading.Wait()
		// The end of the table is read again, for the rows that were added during the commit.
		if isEnd := a.err == nil && a.through == highestID; !isEnd {
			s.ahead = a
		}
	}
}

// takeAhead returns the page that was read ahead, if a poll from the floor would find no row before it.
func (s *sendingWorker) takeAhead(ctx context.Context) (_ page, isUsable bool, err error) {
	a := s.ahead
	if s.ahead = nil; a == nil {
		return page{}, false, nil
	}
	// The poll closes gaps up to the floor's final ID, but a row may have filled one between the read and the proof.
	if precedesProof := a.final != s.floor.final; a.err != nil || precedesProof {
		return page{}, false, a.err
	}
	err = s.step(ctx, opSelect, func(ctx context.Context) error {
		earlier, err := s.store.selectHeads(ctx, s.at, s.store.inRange(idRange{s.floor.start(), a.from - 1}), 1)
		if sqltext.IsTimeout(err) { // a poll divides its range
			return nil
		}
		isUsable = err == nil && len(earlier) == 0
		return err
	})
	return a.page, isUsable, err
}
