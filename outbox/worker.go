package outbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
)

// worker is one Run of a relay. It alternates between standing by and holding the lease.
type worker struct {
	*Relay
	survey

	// owner identifies this worker in the lease.
	owner string
	// counted passes the lowest ID of each topic in the last count from keepCounting to findStrays.
	counted atomic.Pointer[[]int64]

	// What follows outlives a session, because each failed batch ends one.

	// surveyedAt is the progress at which the last session ended, or zero if its error casts doubt on the survey.
	// The next session keeps the survey only if it recovers to the same progress.
	surveyedAt progress
	sizer      sizer
	skipped    skippedTopics
	// deleteLimit is the most rows that one statement deletes. A failed deletion lowers it.
	deleteLimit int
	// isTakeover is set from when the worker takes the lease until a session has committed its start record.
	isTakeover bool
	// hasNewFailure is set if the next poll will meet a failed row that has no hold yet.
	hasNewFailure bool
	// isTopicSound is set once the receipts' topic has passed its check.
	isTopicSound bool
	// progressAt is when the worker last got some work done, or found that there was none.
	progressAt time.Time
	// failures counts the sessions that have failed since recordProgress was last called.
	failures int
}

func newWorker(r *Relay) *worker {
	host, _ := os.Hostname() // only for people who read the table
	return &worker{
		Relay: r, owner: fmt.Sprintf("%.200s/%d/%.16s", host, os.Getpid(), rand.Text()),
		sizer: newSizer(r.cfg), deleteLimit: math.MaxInt,
		skipped: skippedTopics{byName: make(map[string]*skippedTopic), failures: make(map[string]int)},
	}
}

const maxBackoff = 5 * time.Second

var (
	errLeaseLost = errors.New("another relay has taken over")
	errGaveUp    = errors.New("this relay keeps failing")
)

// isFatal reports whether an error ends Run.
func isFatal(err error) bool {
	return member.IsAny(err, ErrReceiptsLost, ErrOtherName, ErrVersion, ErrConfig, kgo.ErrClientClosed, kerr.InvalidTransactionTimeout)
}

// run alternates between waiting for the lease and leading, until ctx is done or an error is fatal.
func (w *worker) run(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := w.awaitLease(ctx); err != nil {
			return err
		}
		err := w.lead(ctx)
		w.releaseLease(ctx)
		switch {
		case ctx.Err() != nil: // its cause may be another relay's error
		case isFatal(err):
			return err
		case errors.Is(err, errGaveUp): // another process may reach what this one cannot
			wait.Sleep(ctx, 2*w.standbyInterval())
		}
	}
	return nil
}

// standbyInterval returns how often a standby reads the lease.
func (w *worker) standbyInterval() time.Duration { return min(w.cfg.lease/10, time.Second) }

// awaitLease returns once the worker holds the lease, or ctx is done. It takes over when the heartbeat has
// stood still for a lease by this process's clock, so clocks need not agree (rule 11 in relay.go).
func (w *worker) awaitLease(ctx context.Context) error {
	var seen lease       // the lease as it was last read
	var seenAt time.Time // when it was first read with that value; zero at the start and after an error
	for {
		isHeld := false
		err := w.step(ctx, opLease, func(ctx context.Context) error {
			if seenAt.IsZero() { // without autocommit, taking the lease would lock the state for good
				if err := w.store.checkConnection(ctx); err != nil {
					return err
				}
			}
			st, err := w.store.readState(ctx, w.name)
			if err != nil {
				return err
			}
			if st.name == "" {
				if err := w.checkName(ctx); err != nil {
					return err
				}
			}
			if st.lease != seen || seenAt.IsZero() {
				seen = st.lease
				seenAt = time.Now()
			}
			isAvailable := st.owner == "" || st.owner == w.owner
			hasExpired := time.Since(seenAt) >= w.cfg.lease
			if isAvailable || hasExpired {
				isHeld, err = w.store.takeLease(ctx, seen, w.owner, w.name)
			}
			return err
		})
		switch {
		case isHeld, ctx.Err() != nil:
			return nil //nolint:nilerr // a stop is no error
		case isFatal(err):
			return err
		case w.isClientClosed():
			return w.fail(opLease, kgo.ErrClientClosed)
		case err != nil:
			seenAt = time.Time{} // the owner cannot renew during an outage either
			w.reportBlocked(Failure{Err: err, Backoff: w.standbyInterval()})
		default:
			w.update(func() { w.health = health{lastCommit: w.health.lastCommit} })
		}
		wait.Sleep(ctx, w.standbyInterval())
	}
}

func (w *worker) isClientClosed() bool {
	select {
	case <-w.tc.Done():
		return true
	default:
		return false
	}
}

// releaseLease gives the lease up, so that the other relays need not wait until it expires.
func (w *worker) releaseLease(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	if err := w.store.releaseLease(ctx, w.owner); err != nil {
		w.log(kgo.LogLevelInfo, "cannot release the lease; another relay takes over when it expires", "err", err)
	}
}

// lead works until ctx is done, the lease is lost, or nothing has succeeded for as long as a lease.
func (w *worker) lead(ctx context.Context) (err error) {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	w.update(func() { w.health.isActive = true })
	w.log(kgo.LogLevelInfo, "the relay is active")
	ctx, stop := context.WithCancelCause(ctx)
	var background sync.WaitGroup
	background.Go(func() { stop(w.keepLease(ctx)) })
	background.Go(func() { w.keepCounting(ctx) })
	defer func() {
		stop(nil)
		background.Wait()
		w.update(func() { w.health.isActive = false })
		w.log(kgo.LogLevelInfo, "the relay is not active", "cause", err)
	}()
	w.survey = newSurvey(w.store.table.Dialect)
	w.progressAt = time.Now()
	w.isTakeover = true
	for {
		err := w.runSession(ctx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case isFatal(err), errors.Is(err, errLeaseLost):
			return err
		case err == nil:
			continue
		}
		w.failures++
		backoff := wait.UpTo(maxBackoff).After(w.failures)
		w.reportBlocked(Failure{Err: err, Backoff: backoff})
		if w.failures > 1 && time.Since(w.progressAt) > w.cfg.lease {
			return errGaveUp
		}
		if !wait.Sleep(ctx, backoff) {
			return context.Cause(ctx)
		}
	}
}

// keepLease renews the lease until it is lost. It does so whatever the worker is waiting for, because
// relays would otherwise take a slow batch from each other forever.
func (w *worker) keepLease(ctx context.Context) error {
	for wait.Sleep(ctx, w.cfg.lease/4) {
		bounded, cancel := context.WithTimeout(ctx, w.cfg.timeout)
		isHeld, err := w.store.renewLease(bounded, w.owner)
		cancel()
		switch {
		case err != nil && ctx.Err() == nil:
			w.report(Failure{Err: w.fail(opLease, err), Backoff: w.cfg.lease / 4})
		case err == nil && !isHeld:
			return errLeaseLost
		case w.isClientClosed():
			return w.fail(opLease, kgo.ErrClientClosed)
		}
	}
	return nil
}

// recordProgress records that a poll and its batch, if any, have succeeded. It resets the backoff and the limit on
// deletions, and clears the last failure in Status.
func (w *worker) recordProgress() {
	w.progressAt = time.Now()
	w.failures = 0
	w.deleteLimit = math.MaxInt
	skipped := w.skipped.err()
	if skipped != nil {
		skipped = w.fail(opFindTopic, skipped)
	}
	w.update(func() {
		w.health.err = nil
		w.health.skipped = skipped
	})
}

// runSession recovers and then sends batches, until something fails. Whatever that is, the session and the
// selected rows are dropped (rule 4). Recovery finds out whether a commit without a response took effect,
// and a relay that was frozen must not send rows that its successor has sent. The result is nil if the
// failure has been dealt with.
func (w *worker) runSession(ctx context.Context) error {
	sender, err := w.newSender()
	if err != nil {
		return w.fail(opRecover, err)
	}
	defer sender.close()
	s := &sendingWorker{worker: w, sender: sender, writable: make(map[string]time.Time)}
	isReady, err := s.recover(ctx)
	if !isReady {
		return err
	}
	if s.at != w.surveyedAt {
		w.survey = newSurvey(w.store.table.Dialect)
	}
	err = s.relay(ctx)
	w.surveyedAt = s.at
	if err != nil && !sqltext.IsTimeout(err) { // the error may be due to a failover, or to another relay
		w.surveyedAt = progress{}
	}
	return err
}
