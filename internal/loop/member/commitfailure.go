package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// commitFailed returns what becomes of the records of a commit that has failed in the step op.
func (m *Member[R]) commitFailed(ctx context.Context, c scheduler.Commit[R], op string, err error) (res scheduler.Result[R]) {
	if isOfLastDeliveries(c) {
		if res, ok := m.withoutFinished(ctx, c.Calls[0]); ok {
			return res
		}
	}
	accepted, rejected := countRecords(c.Calls)
	isCorrected := m.cfg.DeadLetters.Correct(err)
	if isCorrected {
		err = fmt.Errorf("%w; the topic is probably compacted, so dead letters without a key now get their origin as the key", err)
		return scheduler.Result[R]{
			Mark:      scheduler.Mark{Verdict: scheduler.Requeue},
			Corrected: true,
			Failure:   &scheduler.Failure{Op: opDeadLetter, Records: accepted + rejected, Err: err},
		}
	}
	letterErr, isLetter := errors.AsType[*DeadLetterError](err)
	isLetterRejected := isLetter && rejected > 0 && transport.IsUnwritable(err)
	if isLetterRejected {
		originals := m.cfg.Source.AsRead(RecordsOf(rejectionsOf(c.Calls)))
		err = &DeadLetterError{Err: fmt.Errorf("%s: %w", listOffsets(originals), letterErr.Err)}
	}
	if len(c.Calls) > 0 && c.Calls[0].DeadLetterOnly {
		res = m.deadLettersFailed(c.Calls[0], err)
	} else {
		res = m.resultOf(op, accepted+rejected, err)
	}
	res.LetterRejected = isLetterRejected
	return res
}

// resultOf returns what becomes of the records of a failed transaction. They are queued again, unless the
// application blames them for output that could not be written.
func (m *Member[R]) resultOf(op string, records int, err error) scheduler.Result[R] {
	_, isOutput := errors.AsType[*OutputError](err)
	_, isLetter := errors.AsType[*DeadLetterError](err)
	if isOutput && !isLetter {
		if res := m.cfg.Application.OutputFailed(records, err); res != nil {
			return *res
		}
	}
	f := m.failure(op, records, err)
	if isOutput {
		f = OutputFailure(records, err)
	}
	return scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Requeue, Err: err}, Failure: f}
}

// OutputFailure returns the failure for output or dead letters that could not be written.
func OutputFailure(records int, err error) *scheduler.Failure {
	op := "produce"
	if d, ok := errors.AsType[*DeadLetterError](err); ok {
		op = opDeadLetter
		err = d.Err
	}
	if IsPermanent(err) || transport.IsUnwritable(err) {
		return scheduler.Ending(op, records, err)
	}
	return &scheduler.Failure{Op: op, Records: records, Err: err}
}

// deadLettersFailed returns the result of a failed commit that had only dead letters. The records keep the cause
// for which they were rejected, and the failure names both that cause and err.
//
// Records in their last delivery get no further attempt during a shutdown, and are lost.
func (m *Member[R]) deadLettersFailed(c *scheduler.Call[R], err error) scheduler.Result[R] {
	wasLastAttempt := c.LastDelivery && m.cfg.Contexts.Run.Err() != nil
	ends := m.isPermanent(err) || transport.IsUnwritable(err) || wasLastAttempt
	f := &scheduler.Failure{Op: opDeadLetter, Records: len(c.Rejected), Fatal: ends, Ends: ends}
	f.Err = fmt.Errorf("%w; the records could not be rejected either: %w", c.Notice.Err, err)
	if ends && c.Notice.Op != scheduler.OpDeadLettered {
		f.Op = c.Notice.Op
	}
	return scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Requeue}, Failure: f}
}
