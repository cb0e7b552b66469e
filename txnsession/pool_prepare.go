package txnsession

import (
	"context"
	"errors"
)

// Prepare is [Pool.Do] for a transaction that another process commits. If fn returns nil, Prepare prepares the
// transaction as [Session.Prepare] does, and returns what a [Committer] or [ResumePrepared] needs. Save that result.
//
// After an error, nothing is prepared: the transaction is aborted, and the caller may retry. That includes a ctx that
// is done before fn returns. The errors of [Pool.Acquire] apply, and so do Do's rules for panics, goroutines and late
// work.
//
// The session's ID stays in use until the transaction is committed, aborted or timed out. While all IDs are in use,
// Prepare waits. So a pool of n sessions prepares at most n transactions between two runs of the committer. If fn
// writes nothing, the result is [PreparedTxn].Empty, and need not be saved.
//
// fn must leave the end of the transaction to Prepare. If fn has committed or prepared it, the error is
// [IsOutcomeUnknown], because a retry is not safe.
func (p *Pool) Prepare(ctx context.Context, fn func(context.Context, *Session) error) (PreparedTxn, error) {
	if fn == nil {
		return PreparedTxn{}, &Error{Op: "prepare", Err: errors.New("the function is nil"), flags: isNeverSent}
	}
	var prepared PreparedTxn
	prepare := func(ctx context.Context, s *Session) (err error) {
		if ctx.Err() != nil { // the caller could not save the result, so it would block consumers until its timeout
			return s.newError("prepare", isNotCommitted|isNeverSent, false, context.Cause(ctx))
		}
		prepared, err = s.Prepare(ctx)
		if e, ok := errors.AsType[*Error](err); ok && IsOutcomeUnknown(e) {
			// That may be an abort of fn's. runRequest makes the outcome unknown again if fn has sent a commit.
			e.flags = e.flags&^isUnknown | isNotCommitted
		}
		return err
	}
	err := p.serve(ctx, fn, prepare)
	return prepared, err
}
