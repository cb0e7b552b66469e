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
	var lastPoll time.Duration // the duration of the last poll that found nothing
	batchesInARow := 0
	for ctx.Err() == nil {
		began := time.Now()
		// The next batch must wait for the last one's markers anyway, and then includes the rows that were added
		// meanwhile. A single batch is no sign of a next one, for which alone the wait's requests pay.
		isSteady := batchesInARow > 1
		if isSteady && s.ahead == nil {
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
			delay = max(delay, min(10*took, 10*lastPoll, time.Second))
			lastPoll = took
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
		s.recordProgress()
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

// sendAndDelete commits a batch with its receipt, deletes the rows that were sent, and advances the state. If hasMore
// is set, it reads ahead during the commit. When stop is done, the batch may continue for stopTimeout.
func (s *sendingWorker) sendAndDelete(stop context.Context, rows []row, hasMore bool) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	unwatch := context.AfterFunc(stop, func() {
		wait.Sleep(ctx, stopTimeout)
		cancel()
	})
	defer unwatch()

	began := time.Now()
	send := s.sender.send
	expectsRejection := len(rows) > 0 && s.sizer.shouldSift()
	if expectsRejection || slices.ContainsFunc(rows, hasErr) {
		send = s.sender.sift
	}
	reading, stopReading := context.WithCancel(stop)
	defer stopReading()
	awaitAhead := noReadAhead
	if hasMore {
		awaitAhead = s.readAhead(reading, rows)
	}
	var next progress
	err := s.step(ctx, opSend, func(ctx context.Context) (err error) {
		next, err = send(ctx, s.at, rows)
		if txnsession.IsFenced(err) {
			return fmt.Errorf("%w; this is normal after a takeover, but if it recurs, something else uses the relay's name", err)
		}
		return err
	})
	if err != nil {
		stopReading()
		awaitAhead()
		return err
	}
	s.skipped.sent(rows)
	sent := idsOf(rows)
	if len(sent) > 0 {
		s.reportCommit(Commit{Relay: s.name, Rows: len(sent), CommitTime: time.Since(began)})
	}
	hasReadTimedOut := awaitAhead()
	if err := s.delete(ctx, sent, next); err != nil {
		return err
	}
	s.floor.pass(sent)
	wasFast := time.Since(began) < s.cfg.timeout/4 && !hasReadTimedOut
	s.sizer.sent(len(rows), wasFast)
	return nil
}

// delete deletes rows that were sent, and advances the state and s.at to next. After a failure, it lowers deleteLimit.
func (s *sendingWorker) delete(ctx context.Context, rows []rowID, next progress) error {
	err := s.step(ctx, opDelete, func(ctx context.Context) error { return s.store.deleteSent(ctx, rows, s.deleteLimit, s.at, next) })
	switch {
	case err == nil:
		s.at = next
		s.progressAt = time.Now()
	case errors.Is(err, errTimeout), sqltext.IsTimeout(err): // recovery must delete the same rows, and would roll back in the same way
		s.deleteLimit = max(1, min(s.deleteLimit, len(rows))/4)
	default: // the database may limit the size of a transaction, which only a grown batch exceeds
		s.deleteLimit = min(s.deleteLimit, s.cfg.batchSize)
	}
	return err
}
