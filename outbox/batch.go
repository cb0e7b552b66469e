package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// relay sends batches until one fails or ctx is done.
func (s *session) relay(ctx context.Context) error {
	var lastPoll time.Duration // of those that found nothing
	for ctx.Err() == nil {
		began := time.Now()
		rows, hasMore, err := s.nextBatch(ctx)
		delay := s.cfg.pollEvery
		switch {
		case err != nil:
		case len(rows) == 0:
			// Skipped rows, or deleted ones that an old snapshot keeps alive, can make each poll a long scan.
			// One slow poll is no sign of that, and must not delay the next rows.
			took := time.Since(began)
			delay, lastPoll = max(delay, min(10*took, 10*lastPoll, time.Second)), took
		case rows[0].err != nil:
			err = s.setAside(ctx, &rows[0], rows[0].err)
		default:
			if err := s.sendAndDelete(ctx, rows); err != nil {
				return s.handleFailure(ctx, rows, err)
			}
		}
		if err != nil {
			return err
		}
		s.progressed()
		if rest := delay - time.Since(began); !hasMore && rest > 0 {
			wait.Sleep(ctx, rest)
		}
	}
	return nil
}

// nextBatch returns rows for writable topics. A row that cannot be decoded is returned alone.
func (s *session) nextBatch(ctx context.Context) (rows []row, hasMore bool, _ error) {
	q := rowQuery{at: s.at, maxRows: s.sizer.next(), maxBytes: s.cfg.batchBytes, skippedTopics: s.skipped.current(), skipsFailed: s.skipsFailed}
	var sel selection
	if err := s.step(ctx, opSelect, func(ctx context.Context) (err error) {
		sel, err = s.store.selectRows(ctx, q)
		return err
	}); err != nil {
		return nil, false, err
	}
	s.sizer.selected(len(sel.rows), sel.size)
	s.skipsFailed = sel.hasFailed || s.skipsFailed && s.mayHaveFailedRows()
	rows, err := s.dropUnwritable(ctx, q.skippedTopics, sel)
	if i := slices.IndexFunc(rows, func(r row) bool { return r.err != nil }); i >= 0 {
		return rows[:max(i, 1)], true, err
	}
	return rows, sel.isFull || len(rows) < len(sel.rows), err
}

// stopTimeout is how long a batch may continue after ctx is done. If it were interrupted during its
// commit, and no relay followed, consumers would wait for the transaction timeout.
const stopTimeout = 3 * time.Second

func (s *session) sendAndDelete(stop context.Context, rows []row) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	defer context.AfterFunc(stop, func() {
		wait.Sleep(ctx, stopTimeout)
		cancel()
	})()

	began := time.Now()
	var next progress
	if err := s.step(ctx, opSend, func(ctx context.Context) (err error) {
		if next, err = s.sender.send(ctx, s.at, rows); txnsession.IsFenced(err) {
			return fmt.Errorf("%w; this is normal after a takeover, but if it recurs, something else uses the relay's name", err)
		}
		return err
	}); err != nil {
		return err
	}
	if len(rows) > 0 {
		s.reportCommit(Commit{Relay: s.name, Rows: len(rows), CommitTime: time.Since(began)})
	}
	if err := s.delete(ctx, idsOf(rows), next); err != nil {
		return err
	}
	s.sizer.sent(len(rows), time.Since(began) < s.cfg.timeout/4)
	return nil
}

func (s *session) delete(ctx context.Context, rows []rowID, next progress) error {
	err := s.step(ctx, opDelete, func(ctx context.Context) error { return s.store.deleteSent(ctx, rows, s.deleteLimit, s.at, next) })
	switch {
	case err == nil:
		s.at, s.progressAt = next, time.Now()
	case errors.Is(err, errTimeout): // recovery must delete the same rows, and would roll back in the same way
		s.deleteLimit = max(1, min(s.deleteLimit, len(rows))/4)
	}
	return err
}

// isRejection reports whether a record cannot be written as it is. A broker fails the records that share
// its batch with the same error.
func isRejection(err error) bool {
	return member.IsUnwritable(err) || writer.IsNoPartition(err) || errors.Is(err, kerr.InvalidTopicException)
}

// isTopicFailure reports whether a record has failed as any other for its topic would.
func isTopicFailure(err error) bool {
	return !isRejection(err) && member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.TopicAuthorizationFailed)
}

// handleFailure makes sure that the next batch does not fail in the same way. It returns nil if the next
// session can begin immediately.
func (s *session) handleFailure(ctx context.Context, rows []row, err error) error {
	if stalled, ok := errors.AsType[*stalledError](err); ok && errors.Is(err, errTimeout) {
		for _, topic := range stalled.topics {
			s.skipTopic(topic, stalled)
		}
	}
	failed, ok := errors.AsType[*recordError](err)
	switch {
	case errors.Is(err, errReinitialized):
		s.log(kgo.LogLevelDebug, "the relay recovers", "cause", err)
		return nil
	case errors.Is(err, errTimeout), ok && failed.isReceipt && isRejection(err):
		s.sizer.shrink(len(rows))
		return err
	case !ok || failed.isReceipt:
		return err
	case isTopicFailure(err):
		s.skipTopic(rows[failed.first].topic, failed.err)
	case len(rows) > 1: // rule 13
		s.sizer.rejected(failed.first, failed.last)
		s.log(kgo.LogLevelDebug, "a batch was rejected, and is divided", "rows", len(rows), "err", err)
	default:
		return s.setAside(ctx, &rows[0], failed.err)
	}
	return nil
}

// setAside marks a row as failed. It must be the first that is waiting, so that no earlier one with its key
// is held back.
func (s *session) setAside(ctx context.Context, r *row, cause error) error {
	if e, ok := errors.AsType[*txnsession.Error](cause); ok && e.Err != nil {
		cause = e.Err // the session's state would not help whoever reads the table
	}
	if err := s.step(ctx, opSetAside, func(ctx context.Context) error { return s.store.setFailure(ctx, r.rowID, cause) }); err != nil {
		return err
	}
	s.sizer.found()
	s.skipped.yield(r.topic)
	s.skipsFailed, s.progressAt = true, time.Now()
	s.reportSetAside(&RowError{ID: r.id, Topic: r.topic, Err: cause})
	return nil
}
