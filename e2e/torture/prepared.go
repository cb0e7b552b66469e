package torture

import (
	"context"
	"fmt"

	"github.com/ktxn/ktxn/txnsession"
)

// prepare prepares the transaction and commits it from another client, with a resumed session
// or a Committer. Then the session calls Commit too, or a new session takes over its ID.
func (w *worker) prepare(ctx context.Context, t *txn) {
	var stored txnsession.PreparedTxn
	err := w.call(ctx, "Prepare", func(ctx context.Context) (err error) {
		stored, err = w.s.Prepare(ctx)
		return err
	})
	if err != nil {
		if w.s.State() == txnsession.StateInTransaction {
			w.abort(ctx, t)
		}
		t.rejected = true
		w.reported(t, aborted)
		return
	}
	w.r.count(func(p *Report) { p.Prepared++ })
	elsewhere := w.byCommitter
	if w.rng.IntN(3) == 0 {
		elsewhere = w.byResumed
	}
	switch status := elsewhere(ctx, stored); status {
	case txnsession.WasCommitted:
		w.reported(t, committed)
	case txnsession.WasAborted:
		t.rejected = true
		w.reported(t, aborted)
	case txnsession.OutcomeUnknown:
		t.unknown = true
		w.r.count(func(p *Report) { p.Unknown++ })
	}
	if t.verdict != undecided && w.rng.IntN(4) == 0 {
		_ = w.abandon(ctx, t) // fails if ctx is done, which the caller checks too
		return
	}
	w.commit(ctx, t)
}

// byCommitter commits a prepared transaction with a Committer.
func (w *worker) byCommitter(ctx context.Context, stored txnsession.PreparedTxn) txnsession.CommitStatus {
	c, err := txnsession.NewCommitter(w.elsewhere)
	if err != nil {
		w.r.violatedf("session %d: NewCommitter: %v", w.number, err)
		return txnsession.NotTried
	}
	var result txnsession.CommitResult
	_ = w.call(ctx, "Committer.Commit elsewhere", func(ctx context.Context) error {
		result = c.Commit(ctx, []txnsession.PreparedTxn{stored})[0]
		return result.Err
	})
	w.recordf("it was %s by %s: %s", result.Status, result.Outcome.Evidence.Source, result.Outcome.Evidence.Text)
	return result.Status
}

// byResumed commits a prepared transaction with a resumed session.
func (w *worker) byResumed(ctx context.Context, stored txnsession.PreparedTxn) txnsession.CommitStatus {
	s, err := txnsession.ResumePrepared(w.elsewhere, stored)
	if err != nil {
		w.r.violatedf("session %d: ResumePrepared: %v", w.number, err)
		return txnsession.NotTried
	}
	defer s.Close(ctx)
	err = w.call(ctx, fmt.Sprintf("Commit of %s elsewhere", stored.PreparedState()), s.Commit)
	switch {
	case err == nil:
		return txnsession.WasCommitted
	case txnsession.IsNotCommitted(err):
		return txnsession.WasAborted
	}
	return txnsession.OutcomeUnknown
}
