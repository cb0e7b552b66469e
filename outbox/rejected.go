package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// isRejection reports whether a record cannot be written as it is. A broker fails the records that share
// its batch with the same error.
func isRejection(err error) bool {
	return transport.IsUnwritable(err) || writer.IsNoPartition(err) || errors.Is(err, kerr.InvalidTopicException)
}

// isTopicFailure reports whether a record has failed as any other for its topic would.
func isTopicFailure(err error) bool {
	return !isRejection(err) && member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.TopicAuthorizationFailed)
}

// handleFailure makes sure that the next batch does not fail in the same way. It returns nil if the next
// session can begin immediately.
func (s *sendingWorker) handleFailure(rows []row, err error) error {
	if stalled, ok := errors.AsType[*stalledError](err); ok && errors.Is(err, errTimeout) {
		for _, topic := range stalled.topics {
			s.skipTopic(topic, stalled)
		}
	}
	failed, isRecordError := errors.AsType[*recordError](err)
	isReceiptRejected := isRecordError && failed.isReceipt && isRejection(err)
	switch {
	case errors.Is(err, errReinitialized):
		s.log(kgo.LogLevelDebug, "the relay recovers", "cause", err)
		return nil
	case errors.Is(err, errTimeout), isReceiptRejected:
		s.sizer.shrink(len(rows))
		return err
	case !isRecordError || failed.isReceipt:
		return err
	case isTopicFailure(err):
		s.skipTopic(failed.topic, failed.err)
	default: // rule 13 in relay.go
		s.sizer.aborted()
		s.log(kgo.LogLevelDebug, "a batch was rejected, and the next ones are sifted", "rows", len(rows), "err", err)
	}
	return nil
}

// errHeldBack is the error of a row that is not sent because an earlier one with its key was not.
var errHeldBack = errors.New("an earlier row with its key cannot be sent")

func hasErr(r row) bool { return r.err != nil }

// holdBack gives errHeldBack to each row that follows one with its key and an error. That includes a row with an
// error of its own: if it were set aside too, it would keep the earlier one from being sent after PutBack.
func holdBack(rows []row) {
	failed := make(map[int64]bool)
	for i := range rows {
		r := &rows[i]
		hash := keyHash(&kgo.Record{Topic: r.topic, Key: r.record.Key})
		if failed[hash] {
			r.err = errHeldBack
		}
		failed[hash] = r.err != nil
	}
}

// setAsideRejected sets aside the rows of a batch that were rejected or cannot be decoded. Call it only once the other
// rows are deleted. A failed row holds back all rows with its key, so after a crash, earlier ones would otherwise wait too.
func (s *sendingWorker) setAsideRejected(ctx context.Context, rows []row) error {
	if !slices.ContainsFunc(rows, hasErr) {
		return nil
	}
	holdBack(rows)
	n := 0
	for i := range rows {
		if r := &rows[i]; r.err != nil && !errors.Is(r.err, errHeldBack) {
			if err := s.setAside(ctx, r, r.err); err != nil {
				return err
			}
			n++
		}
	}
	s.sizer.rejected(max(n, 1), len(rows))
	return nil
}

// setAside marks a row as failed.
func (s *sendingWorker) setAside(ctx context.Context, r *row, cause error) error {
	if e, ok := errors.AsType[*txnsession.Error](cause); ok && e.Err != nil {
		cause = e.Err // the session's state would not help whoever reads the table
	}
	if err := s.step(ctx, opSetAside, func(ctx context.Context) error { return s.store.setFailure(ctx, r.rowID, cause) }); err != nil {
		return err
	}
	s.skipped.yield(r.topic)
	s.hasNewFailure = true
	s.progressAt = time.Now()
	s.reportSetAside(&RowError{ID: r.id, Topic: r.topic, Err: cause})
	return nil
}

// maxFailureLength is the length of the failure column on MySQL.
const maxFailureLength = 1000

// setFailure stores the text of cause in a row. It is no error if the row is gone, but it is if the row is still there
// without a failure (rule 14).
func (s *store) setFailure(ctx context.Context, id rowID, cause error) error {
	text := strings.ReplaceAll(cause.Error(), "\x00", "")
	text = strings.ToValidUTF8(text[:min(len(text), maxFailureLength)], "")
	isSet, err := s.exec(ctx, `UPDATE {} SET failure = ? WHERE id = ? AND nonce = ?`, text, id.id, id.nonce)
	if isSet || err != nil {
		return err
	}
	waiting, err := column[int64](ctx, s, sqltext.Of(`SELECT id FROM {} WHERE id = ? AND nonce = ? AND failure IS NULL`, id.id, id.nonce))
	if len(waiting) > 0 {
		return fmt.Errorf("row %d cannot be sent, but %w", id.id, s.noEffect(`UPDATE {}`))
	}
	return err
}
