package outbox

import (
	"context"
	"sync"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// During a backlog, a relay reads the rows above a batch while Kafka commits that batch (rule 18 in relay.go). The
// read leaves the floor and the holds alone. It only stands in for the upper part of the next poll, which then
// judges its rows like any others. Nothing is read ahead while some rows wait for a failed row or an unwritable topic,
// or if the batch has fewer than 256 rows or more than a quarter of BatchBytes.
//
// The batch is still deleted before the next one is sent, while Kafka writes its markers. Deleting it during the next
// commit was rejected: a crash could then leave two receipts to apply, and compaction keeps only the last for good.

// pageAhead holds the rows from an ID on, as they were before the batch below them was deleted.
type pageAhead struct {
	page

	from  int64 // the lowest ID that was read
	final int64 // the value of floor.final before the read
	err   error // the error of the read
}

// readAheadBytes returns the size of the largest batch during which the next one is read. Beside a larger batch, the
// next one might not fit, and a query that is cut short costs its connection.
func readAheadBytes(batchBytes int) int { return batchBytes / 4 }

// awaitFunc waits until a read-ahead has ended. It reports whether the read has lowered the size of batches because
// the database canceled one of its queries. However fast the current batch is, it must then not raise that size again.
type awaitFunc func() (hasTimedOut bool)

// noReadAhead is the awaitFunc of a batch during which nothing is read.
func noReadAhead() (hasTimedOut bool) { return false }

// readAhead starts to read the rows above a batch, if that is worthwhile. Until the returned function has returned, the
// caller must leave the survey and the sizer alone.
func (s *sendingWorker) readAhead(ctx context.Context, batch []row) awaitFunc {
	size := 0
	for i := range batch {
		size += batch[i].size
	}
	isSmall := len(batch) < fewRows // reading it takes no longer than the extra statement of takeAhead
	isLarge := size > readAheadBytes(s.cfg.batchBytes)
	if isSmall || isLarge || s.readsOnlyHeads() {
		return noReadAhead
	}
	a := &pageAhead{from: batch[len(batch)-1].id + 1, final: s.floor.final}
	timelyBefore := s.sizer.timely
	read := func(ctx context.Context, r idRange) (page, error) { return s.pollRows(ctx, r, s.cfg.batchBytes-size) }
	var reading sync.WaitGroup
	reading.Go(func() { a.page, a.err = s.readPage(ctx, a.from, read) })
	return func() (hasTimedOut bool) {
		reading.Wait()
		// The end of the table is read again, for the rows that were added during the commit.
		isEnd := a.err == nil && a.through == highestID
		if !isEnd {
			s.ahead = a
		}
		return s.sizer.timely < timelyBefore
	}
}

// takeAhead removes and returns the page that was read ahead. The page is usable only if a poll from the floor would
// find no row before it.
func (s *sendingWorker) takeAhead(ctx context.Context) (_ page, isUsable bool, err error) {
	a := s.ahead
	s.ahead = nil
	if a == nil {
		return page{}, false, nil
	}
	// The poll closes gaps up to the floor's final ID, but a row may have filled one between the read and the proof.
	precedesProof := a.final != s.floor.final
	if a.err != nil || precedesProof {
		return page{}, false, a.err
	}
	err = s.step(ctx, opSelect, func(ctx context.Context) error {
		earlier, err := s.store.selectHeads(ctx, s.at, s.store.inRange(idRange{s.floor.start(), a.from - 1}), 1)
		if sqltext.IsTimeout(err) { // fall back to a poll, which divides its range after a timeout
			return nil
		}
		isUsable = err == nil && len(earlier) == 0
		return err
	})
	return a.page, isUsable, err
}
