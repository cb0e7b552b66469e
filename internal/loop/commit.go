package loop

import (
	"context"
	"errors"
	"slices"
	"time"
)

// Commit commits the pending records. If that fails, they are kept. An error ends the member.
func (m *Member[R]) Commit() error {
	if ok, err := m.Worker.BeforeCommit(); !ok {
		return err
	}
	if err := m.Output.Commit(m.CommitCtx); err != nil {
		return m.commitFailed(err)
	}
	m.Work.Failures = 0
	if !slices.ContainsFunc(m.Kept, func(b Batch[R]) bool { return b.Retries > 0 }) {
		m.Work.succeeded()
	}
	return nil
}

// commitFailed undoes what is pending and cannot be committed.
func (m *Member[R]) commitFailed(cause error) error {
	_, ofOutput := errors.AsType[*OutputError](cause)
	if ofOutput && !IsDeadLetter(cause) {
		if dealt, err := m.Worker.OutputRefused(cause); dealt {
			return err
		}
	}
	records := m.Pending.Size()
	m.Abort(cause)
	if ofOutput {
		return m.OutputFailed(records, cause)
	}
	return m.RetryOrEnd(Failure{Op: "commit", Records: records, Err: cause})
}

// BeginFailed keeps the records of a batch for which the output could not begin.
func (m *Member[R]) BeginFailed(recs []R, err error) error {
	m.Keep(recs, err)
	if m.Pending.Size() > 0 {
		return m.commitFailed(err)
	}
	return m.RetryOrEnd(Failure{Op: "begin", Records: len(recs), Err: err})
}

// OutputFailed handles the error of output, or of dead letters, whose records are kept.
func (m *Member[R]) OutputFailed(records int, err error) error {
	op := "produce"
	if d, ok := errors.AsType[*DeadLetterError](err); ok {
		op, err = "dead letter", d.Err
	}
	if IsUnwritable(err) {
		return m.End(op, records, err)
	}
	return m.RetryOrEnd(Failure{Op: op, Records: records, Err: err})
}

// Abort undoes what is pending, and keeps its records.
func (m *Member[R]) Abort(why error) { m.Keep(m.Output.Abort(), why) }

// UndoBatch undoes the output of a batch that has failed. If that aborts a transaction, the records
// of the batches before are kept.
func (m *Member[R]) UndoBatch(why error) { m.Keep(m.Output.UndoBatch(), why) }

// CommitRejected rejects records and commits that at once, with their dead letters. After an error
// the records are neither pending nor kept. A transaction must have nothing else pending.
func (m *Member[R]) CommitRejected(ctx context.Context, reject []Rejection[R]) error {
	began := time.Now()
	err := m.Output.Begin(ctx)
	if err == nil {
		err = m.Output.Settle(ctx, nil, reject)
	}
	if err == nil && len(m.Pending.Reject) > 0 { // else the output has rejected them at once
		m.Pending.CommitBy(began, began)
		err = m.Output.Commit(ctx)
	}
	if err != nil {
		m.Output.UndoBatch()
	}
	return err
}
