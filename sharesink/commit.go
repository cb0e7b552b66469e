package sharesink

import (
	"time"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/shareconsumer"
)

// acceptsAtCommit reports whether records that Put has taken are accepted by the next
// commit only: with the transaction, or after Flush.
func (r *runner) acceptsAtCommit() bool { return r.cfg.Mode == ExactlyOnce || r.flusher != nil }

// scheduleCommit sets when to commit the pending records, now that those of b are among
// them: CommitInterval after the first Put, and sooner if half of a lock would be over.
func (r *runner) scheduleCommit(began time.Time, b batch) {
	p := &r.m.Pending
	p.CommitBy(began, time.Now().Add(r.cfg.CommitInterval))
	if p.Size() >= r.cfg.TransactionRecords {
		p.CommitAt = time.Now()
	}
	p.Retries = max(p.Retries, b.Retries)
	if p.Retries > 0 && r.acceptsAtCommit() {
		p.CommitAt = time.Now() // before others join a postponed batch: see Next
	}
	for _, rec := range b.Records {
		if half := began.Add(rec.AcquisitionDeadline().Sub(began) / 2); half.Before(p.CommitAt) {
			p.CommitAt = half
		}
	}
}

// OutputRefused rejects the pending records if no broker accepts their output.
func (r *runner) OutputRefused(err error) (bool, error) {
	if !loop.IsUnwritable(err) {
		return false, nil
	}
	return true, r.reject("produce", verdict{reject: rejectAll(r.m.Pending.Take(), err), fatal: true, err: err})
}

// Committed reports a committed transaction.
func (r *runner) Committed(p loop.Pending[*shareconsumer.Record], _ time.Duration) {
	r.reportCommit(Commit{Accepted: len(p.Accept), Rejected: len(p.Reject), Age: time.Since(p.Since)})
}

// BeforeCommit calls the task's Flush. ok is false if the pending records must not be committed:
// they are kept then, or rejected.
func (r *runner) BeforeCommit() (ok bool, err error) {
	if r.flusher == nil || len(r.m.Pending.Accept) == 0 {
		return true, nil
	}
	// What Put has taken by the end of WorkCtx is finished work, and there is still time
	// to flush it.
	err = r.call(r.m.CommitCtx, r.flusher.Flush)
	if err != nil && r.m.WorkCtx.Err() != nil {
		return false, r.interrupted("flush", r.m.Output.Abort(), err)
	}
	if r.isOfTransaction(err) {
		f := loop.Failure{Op: "flush", Records: r.m.Pending.Size(), Err: err}
		r.m.Abort(err)
		return false, r.m.RetryOrEnd(f)
	}
	v := verdictOf(r.m.Pending.Accept, err)
	if v.err == nil {
		return true, nil
	}
	return false, r.flushFailed(v)
}

// flushFailed rejects what Flush has refused, and postpones what it cannot take yet. The
// other pending records are put again at once: nobody but the task knows how much a
// failed Flush has written.
func (r *runner) flushFailed(v verdict) error {
	flushed := batch{Retries: r.m.Pending.Retries}
	r.m.Pending.Accept = v.accept
	r.m.Abort(v.err)
	if len(v.reject) > 0 {
		if err := r.reject("flush", v); err != nil {
			r.m.Keep(v.retry, v.errOf(v.retry))
			return err
		}
	}
	if len(v.retry) > 0 {
		all := len(v.accept) == 0 && len(v.reject) == 0
		r.postpone("flush", flushed, v.retry, all, v.errOf(v.retry))
	}
	return nil
}
