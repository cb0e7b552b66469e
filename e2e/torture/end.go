package torture

import (
	"context"

	"github.com/ktxn/ktxn/txnsession"
)

// reported records the outcome that a call reported for t. No later call may contradict it.
func (w *worker) reported(t *txn, v verdict) {
	if t.verdict != undecided && t.verdict != v {
		w.r.violatedf("session %d transaction %d was reported as %s, and before as %s%s",
			w.number, w.current(), v, t.verdict, w.r.timeline(&w.ledger, w.current()))
	}
	t.verdict = v
}

// commit calls Commit until the outcome is known or can no longer be known.
func (w *worker) commit(ctx context.Context, t *txn) {
	for ctx.Err() == nil {
		err := w.call(ctx, "Commit", w.s.Commit)
		switch {
		case err == nil:
			w.evidence(ctx)
			w.reported(t, committed)
			return
		case txnsession.IsNotCommitted(err):
			t.rejected = true
			w.reported(t, aborted)
			return
		case txnsession.IsOutcomeUnknown(err):
			t.unknown = true
			w.r.count(func(p *Report) { p.Unknown++ })
			if w.resolve(ctx, t) {
				return
			}
		case txnsession.NeverSent(err):
			// The transaction is still open: call Commit again, or Abort.
			if w.s.State() == txnsession.StateInTransaction && w.rng.IntN(4) == 0 {
				w.abort(ctx, t)
				return
			}
		default:
			w.r.violatedf("session %d: Commit returned an unclassified error: %v", w.number, err)
			return
		}
		w.rest(ctx)
	}
}

// abort calls Abort once, for a transaction that is not prepared and has no unresolved commit.
// No record of such a transaction will be visible, whatever Abort returns. ready handles any
// further recovery.
func (w *worker) abort(ctx context.Context, t *txn) {
	if err := w.call(ctx, "Abort", w.s.Abort); err != nil && !txnsession.IsNotCommitted(err) {
		w.r.violatedf("session %d: after this error of Abort the transaction may be committed: %v", w.number, err)
	}
	w.reported(t, aborted)
}

// resolve may call Outcome or Initialize after a Commit with an unknown outcome. It returns
// true if Commit need not be called again.
func (w *worker) resolve(ctx context.Context, t *txn) (done bool) {
	if w.s.State() == txnsession.StateFatalError {
		w.queryOutcome(ctx, t)
		return true
	}
	switch w.rng.IntN(4) {
	case 0:
		w.queryOutcome(ctx, t)
	case 1:
		err := w.call(ctx, "Initialize", w.s.Initialize)
		for err != nil && w.s.State() == txnsession.StateUninitialized && ctx.Err() == nil {
			w.rest(ctx)
			err = w.call(ctx, "Initialize", w.s.Initialize)
		}
		if w.s.State() == txnsession.StateCommitting {
			return false
		}
		w.queryOutcome(ctx, t)
		return true
	}
	return false
}

// queryOutcome calls Outcome until it succeeds.
func (w *worker) queryOutcome(ctx context.Context, t *txn) {
	var out txnsession.Outcome
	outcome := func(ctx context.Context) (err error) {
		out, err = w.s.Outcome(ctx)
		return err
	}
	for ctx.Err() == nil {
		if err := w.call(ctx, "Outcome", outcome); err != nil {
			w.rest(ctx)
			continue
		}
		w.recordf("the outcome is %s by %s: %s", out.Verdict, out.Evidence.Source, out.Evidence.Text)
		switch out.Verdict {
		case txnsession.Committed:
			w.reported(t, committed)
		case txnsession.Aborted, txnsession.Nothing:
			w.reported(t, aborted)
		}
		return
	}
}
