package group

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// handlePollFailures reports the failures that do not fail a poll: jumps, in which the log has forced a partition to
// another offset, and notices (see noticeError). Of the others, it returns a permanent error if there is one, or
// else the first.
func (ms *membership) handlePollFailures(ctx context.Context, failures []scheduler.Failure) (err error) {
	for _, f := range failures {
		if errors.Is(f.Err, kerr.UnknownTopicID) {
			ms.abandon() // kgo never fetches a recreated topic again
		}
		notice, isNotice := errors.AsType[noticeError](f.Err)
		switch {
		case f.Op != "poll":
			ms.report(f)
		case ms.needsNoReport(ctx, f.Err):
		case isNotice:
			ms.reportNotice(notice.error)
		default:
			cause := ms.tc.RetryLogin(f.Err)
			if err == nil || member.IsPermanent(cause) {
				err = cause
			}
		}
	}
	return err
}

// needsNoReport reports whether the error of a poll only says that the poll was interrupted, or has been reported
// by OnGroupManageError.
func (ms *membership) needsNoReport(ctx context.Context, err error) bool {
	_, isOfGroup := errors.AsType[*kgo.ErrGroupSession](err)
	if isOfGroup || member.IsCanceled(ctx, err) {
		return true
	}
	isAbandoned := ms.ctx.Err() != nil
	return isAbandoned && errors.Is(err, kgo.ErrClientClosed)
}

// noticeError marks a notice: an error in a poll that only says that kgo is still retrying a request of its own,
// such as a metadata refresh. A notice is reported, but does not fail the poll. See [transport.IsPollNotice].
type noticeError struct{ error }

func (e noticeError) Unwrap() error { return e.error }

// failureOf describes the error of a polled partition. If kgo has reset the position after a truncation, it moves a's
// position too. a is nil if the member does not own the partition. Source.mu is held.
func (ms *membership) failureOf(topic string, f *kgo.FetchPartition, a *assignment) scheduler.Failure {
	err := f.Err
	if transport.IsPollNotice(topic, err) {
		return scheduler.Failure{Op: "poll", Err: noticeError{err}}
	}
	if loss, ok := errors.AsType[*kgo.ErrDataLoss](err); ok && a != nil && loss.ResetTo != a.next {
		if a.rewindTo != nil && loss.ResetTo < a.rewindTo.Offset { // SetOffsets would skip the new leader's records
			a.rewindTo = &scheduler.Position{Offset: loss.ResetTo, LeaderEpoch: -1}
		}
		failure := a.jumpTo(loss.ResetTo)
		failure.Err = fmt.Errorf("%w: %w", failure.Err, err)
		return failure
	}
	isOutOfRange := errors.Is(err, kerr.OffsetOutOfRange) && a != nil // kgo returns it only with NoResetOffset
	switch {
	case isOutOfRange && ms.cfg.NeedsWholeInput:
		err = member.Permanent(fmt.Errorf("%w: %w", changelog.OutOfRange(a.next), err))
	case isOutOfRange:
		err = member.Permanent(fmt.Errorf("offset %d is not in the log, and kgo.NoResetOffset is set: reset the group's offset: %w", a.next, err))
	case errors.Is(err, kgo.ErrMaxDecompress):
		err = member.Permanent(fmt.Errorf("raise kgo.MaxDecompressBatchBytes, or move the group's offset past the batch: %w", err))
	case a == nil || !isDamage(err):
	case len(f.Records) > 0: // kgo may hold more records that precede the batch
		err = fmt.Errorf("cannot read a batch after offset %d: %w", f.Records[len(f.Records)-1].Offset, err)
	case a.next >= 0:
		err = fmt.Errorf("cannot read the batch at offset %d; if it stays damaged, move the group's offset past it: %w", a.next, err)
	}
	if topic != "" {
		err = partitionErr(topic, f.Partition, err)
	}
	return scheduler.Failure{Op: "poll", Err: err}
}

// isDamage reports whether a partition's error means that a batch cannot be decoded. The errors of kgo's decoder have
// no type, so it rules out the other kinds.
func isDamage(err error) bool {
	if code, ok := errors.AsType[*kerr.Error](err); ok {
		return code.Code == kerr.CorruptMessage.Code
	}
	_, isLoss := errors.AsType[*kgo.ErrDataLoss](err)
	_, isNetwork := errors.AsType[net.Error](err)
	return !isLoss && !isNetwork && !member.IsAny(err, io.EOF, context.Canceled, kgo.ErrClientClosed)
}

// partitionErr adds the partition to an error, and names the missing ACL if access was denied.
func partitionErr(topic string, index int32, err error) error {
	err = transport.DeniedTopic(err, kmsg.ACLOperationRead, topic)
	if index < 0 { // kgo's way to say that it concerns the whole topic
		return fmt.Errorf("topic %q: %w", topic, err)
	}
	return fmt.Errorf("partition %d of topic %q: %w", index, topic, err)
}
