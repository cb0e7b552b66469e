package outbox

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/txnsession"
)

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

// maxFailureLength is that of MySQL's column.
const maxFailureLength = 1000

func (s *store) setFailure(ctx context.Context, id rowID, cause error) error {
	text := strings.ReplaceAll(cause.Error(), "\x00", "")
	text = strings.ToValidUTF8(text[:min(len(text), maxFailureLength)], "")
	if isSet, err := s.exec(ctx, `UPDATE {} SET failure = ? WHERE id = ? AND nonce = ?`, text, id.id, id.nonce); isSet || err != nil {
		return err
	}
	waiting, err := column[int64](ctx, s, sqlOf(`SELECT id FROM {} WHERE id = ? AND nonce = ? AND failure IS NULL`, id.id, id.nonce))
	if len(waiting) > 0 {
		return fmt.Errorf("row %d cannot be sent, but %w", id.id, s.noEffect(`UPDATE {}`))
	}
	return err
}
