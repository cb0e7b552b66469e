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

// readAhead starts to read the rows above a batch. Until wait has returned, the caller must use nothing of s but its
// sender.
func (s *sendingWorker) readAhead(ctx context.Context, batch []row) (wait func()) {
	room := s.cfg.batchBytes
	for i := range batch {
		room -= batch[i].size
	}
	if bothFit := room >= s.cfg.batchBytes/2; !bothFit || s.readsOnlyHeads() {
		return func() {}
	}
	a := &pageAhead{from: batch[len(batch)-1].id + 1, final: s.floor.final}
	s.ahead = a
	var reading sync.WaitGroup
	reading.Go(func() {
		a.page, a.err = s.readPage(ctx, a.from, func(ctx context.Context, r idRange) (page, error) { return s.pollRows(ctx, r, room) })
	})
	return reading.Wait
}

// takeAhead returns the page that was read ahead, if a poll from the floor would find no row before it.
func (s *sendingWorker) takeAhead(ctx context.Context) (_ page, isUsable bool, err error) {
	a := s.ahead
	if s.ahead = nil; a == nil {
		return page{}, false, nil
	}
	// The poll closes gaps up to the floor's final ID, but a row may have filled one between the read and the proof.
	precedesProof := a.final != s.floor.final
	if a.err != nil || len(a.rows) == 0 || precedesProof {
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
