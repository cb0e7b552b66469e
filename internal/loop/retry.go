package loop

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/txnsession"
)

// Failure is something that went wrong in a member.
type Failure struct {
	Op      string
	Records int           // how many are given back, kept or rejected because of it
	Backoff time.Duration // until the next try; 0: there is none
	Fatal   bool          // the records are rejected, or the member ends
	Err     error
}

// firstBackoff is the wait after a failure. It doubles with each further one.
const firstBackoff = 100 * time.Millisecond

// Backoff returns how long to wait after a number of failures in a row.
func (m *Member[R]) Backoff(failures int) time.Duration {
	return min(m.MaxBackoff, firstBackoff<<min(failures-1, 20))
}

// Pause waits for d or until ctx ends.
func Pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// Streak is a number of failures in a row. The zero value is ready.
type Streak struct {
	Failures int

	waiting *transport.WaitLog
}

func (s *Streak) succeeded() {
	if s.waiting != nil {
		s.waiting.Over()
		s.waiting = nil
	}
}

// Retrying reports a failure that is followed by another try. It warns of a streak that goes on for
// 5 s, and then once a minute.
func (m *Member[R]) Retrying(s *Streak, f Failure) {
	m.Worker.Failed(f)
	if s.waiting == nil {
		s.waiting = new(transport.NewWaitLog(m.tc.Logger(), m.Kind+"'s retries to succeed"))
	}
	s.waiting.Failed(f.Err, append(slices.Clip(m.Keyvals), "op", f.Op, "records", f.Records)...)
}

// RetryOrEnd handles a failure that is not the application's: it waits before the next try, or
// ends the member if no try can succeed.
func (m *Member[R]) RetryOrEnd(f Failure) error { return m.retryOrEnd(&m.Work, f) }

func (m *Member[R]) retryOrEnd(s *Streak, f Failure) error {
	// The next try would resolve an unanswered commit, but after a stop there is none.
	if m.IsPermanent(f.Err) || m.Ctx.Err() != nil && txnsession.IsOutcomeUnknown(f.Err) && !m.ReplaceSessions {
		return m.End(f.Op, f.Records, f.Err)
	}
	m.WaitForRetry(s, f)
	return nil
}

// WaitForRetry reports a failure and waits, unless the member is to stop. The locks of kept
// records may end before the back-off: then it returns in time to release them.
func (m *Member[R]) WaitForRetry(s *Streak, f Failure) {
	if m.Ctx.Err() != nil {
		m.Worker.Failed(f)
		return
	}
	s.Failures++
	f.Backoff = m.Backoff(s.Failures)
	if left, ok := m.Source.KeptFor(); ok && left > 0 {
		f.Backoff = min(f.Backoff, left)
	}
	m.reportAndPause(m.Ctx, s, f)
}

func (m *Member[R]) reportAndPause(ctx context.Context, s *Streak, f Failure) {
	m.Retrying(s, f)
	Pause(ctx, f.Backoff)
}

// End reports the error that ends the member, and returns it.
func (m *Member[R]) End(op string, records int, err error) error {
	m.Worker.Failed(Failure{Op: op, Records: records, Fatal: true, Err: err})
	return m.Worker.WrapError(op, err)
}

// StartFailed returns the error of a member that could not start: none if it was told to stop.
func (m *Member[R]) StartFailed(err error) error {
	if EndedBy(m.Ctx, err) {
		return nil
	}
	return m.End("start", 0, err)
}
