package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnsession"
)

// relay sends batches until one fails or ctx is done.
func (s *sendingWorker) relay(ctx context.Context) error {
	var lastPoll time.Duration // of those that found nothing
	batchesInARow := 0
	for ctx.Err() == nil {
		began := time.Now()
		// The next batch must wait for the last one's markers anyway, and then includes the rows that were added
		// meanwhile. A single batch is no sign of a next one, for which alone the wait's requests pay.
		if isSteady := batchesInARow > 1; isSteady && s.ahead == nil {
			s.sender.awaitMarkers(ctx)
		}
		polledAt := time.Now()
		rows, hasMore, err := s.nextBatch(ctx)
		delay := s.cfg.pollEvery
		switch {
		case err != nil:
		case len(rows) == 0 && hasMore: // passing rows that wait is no sign that the last failure is over
			continue
		case len(rows) == 0:
			// Gaps that cannot be closed can make each poll a long scan.
			// One slow poll is no sign of that, and must not delay the next rows.
			took := time.Since(polledAt)
			batchesInARow = 0
			delay, lastPoll = max(delay, min(10*took, 10*lastPoll, time.Second)), took
		default:
			batchesInARow++
			if err := s.sendAndDelete(ctx, rows, hasMore); err != nil {
				s.sizer.growth.failed(len(rows))
				return s.handleFailure(rows, err)
			}
			err = s.setAsideRejected(ctx, rows)
		}
		if err != nil {
			return err
		}
		s.progressed()
		s.sizer.growth.finished(len(rows), time.Since(polledAt), hasMore)
		if rest := delay - time.Since(began); !hasMore && rest > 0 {
			wait.Sleep(ctx, rest)
		}
	}
	return nil
}

// stopTimeout is how long a batch may continue after ctx is done. If it were interrupted during its
// commit, and no relay followed, consumers would wait for the transaction timeout.
const stopTimeout = 3 * time.Second

func (s *sendingWorker) sendAndDelete(stop context.Context, rows []row, hasMore bool) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	defer context.AfterFunc(stop, func() {
		wait.Sleep(ctx, stopTimeout)
		cancel()
	})()

	began, limit := time.Now(), s.sizer.timely
	send := s.sender.send
	if len(rows) > 0 && s.sizer.shouldSift() || slices.ContainsFunc(rows, hasErr) {
		send = s.sender.sift
	}
	reading, stopReading := context.WithCancel(stop)
	defer stopReading()
	awaitAhead := func() {}
	if hasMore {
		awaitAhead = s.readAhead(reading, rows)
	}
	var next progress
	if err := s.step(ctx, opSend, func(ctx context.Context) (err error) {
		if next, err = send(ctx, s.at, rows); txnsession.IsFenced(err) {
			return fmt.Errorf("%w; this is normal after a takeover, but if it recurs, something else uses the relay's name", err)
		}
		return err
	}); err != nil {
		stopReading()
		awaitAhead()
		return err
	}
	s.skipped.sent(rows)
	sent := idsOf(rows)
	if len(sent) > 0 {
		s.reportCommit(Commit{Relay: s.name, Rows: len(sent), CommitTime: time.Since(began)})
	}
	awaitAhead()
	if err := s.delete(ctx, sent, next); err != nil {
		return err
	}
	s.floor.pass(sent)
	hasReadTimedOut := s.sizer.timely < limit
	s.sizer.sent(len(rows), time.Since(began) < s.cfg.timeout/4 && !hasReadTimedOut)
	return nil
}

func (s *sendingWorker) delete(ctx context.Context, rows []rowID, next progress) error {
	err := s.step(ctx, opDelete, func(ctx context.Context) error { return s.store.deleteSent(ctx, rows, s.deleteLimit, s.at, next) })
	switch {
	case err == nil:
		s.at, s.progressAt = next, time.Now()
	case errors.Is(err, errTimeout), sqltext.IsTimeout(err): // recovery must delete the same rows, and would roll back in the same way
		s.deleteLimit = max(1, min(s.deleteLimit, len(rows))/4)
	}
	return err
}
