package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// interruptAbort has the context of an Abort end while EndTxn meets a fault.
func (k *kit) interruptAbort(s *txnsession.Session, fault faultnet.Action) error {
	cut := k.inject(kmsg.EndTxn, fault, forever, 0)
	defer cut.Remove()
	return s.Abort(k.until(cut, 2))
}

// blocking returns a Flush or Discard that waits for its context, or for release to be closed.
func blocking(release <-chan struct{}) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-release:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (k *kit) enlistPart(s *txnsession.Session, p *part) {
	k.Helper()
	_, err := s.Enlist(p, txnsession.PhaseSend)
	require.NoError(k, err)
}

// running starts a call, and returns once it blocks.
func running(ctx context.Context, call func(context.Context) error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- call(ctx) }()
	synctest.Wait()
	return done
}

func preparing(s *txnsession.Session) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := s.Prepare(ctx)
		return err
	}
}

func allowedAfter(t require.TestingT, err error) []string {
	var e *txnsession.Error
	require.ErrorAs(t, err, &e)
	return e.Allowed
}

// requireBeginRejected also requires that Begin has no effect.
func (k *kit) requireBeginRejected(s *txnsession.Session) {
	k.Helper()
	state, ends := s.State(), k.Requests(kmsg.EndTxn)
	err := s.Begin(k.Ctx())
	require.ErrorIs(k, err, txnsession.ErrState)
	require.NotContains(k, allowedAfter(k, err), "Begin")
	require.Equal(k, state, s.State())
	require.Equal(k, ends, k.Requests(kmsg.EndTxn))
}

func TestBeginFinishesAnInterruptedAbort(t *testing.T) {
	for name, c := range map[string]struct {
		abort func(*kit, *txnsession.Session) error
		left  txnsession.State
	}{
		"context is done": {func(_ *kit, s *txnsession.Session) error { return s.Abort(ended()) }, txnsession.StateAbortableError},
		"during Discard": {func(k *kit, s *txnsession.Session) error {
			release := make(chan struct{})
			defer close(release)
			k.enlistPart(s, &part{discard: blocking(release)})
			return s.Abort(ended())
		}, txnsession.StateAbortableError},
		"waiting for a Prepare that fails": {func(k *kit, s *txnsession.Session) error {
			k.enlistPart(s, &part{flush: blocking(nil)})
			ctx, cancel := context.WithCancel(k.Ctx())
			prepared := running(ctx, preparing(s))
			err := s.Abort(ended())
			cancel()
			require.Error(k, <-prepared)
			return err
		}, txnsession.StateInTransaction},
		"request is lost":  {func(k *kit, s *txnsession.Session) error { return k.interruptAbort(s, faultnet.CutBefore) }, txnsession.StateAborting},
		"response is lost": {func(k *kit, s *txnsession.Session) error { return k.interruptAbort(s, faultnet.CutAfter) }, txnsession.StateAborting},
		"prepared": {func(k *kit, s *txnsession.Session) error {
			require.NoError(k, preparing(s)(k.Ctx()))
			return s.Abort(ended())
		}, txnsession.StatePrepared},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "aborted")
				require.Contains(t, allowedAfter(t, c.abort(k, s)), "Begin")
				require.Equal(t, c.left, s.State())

				err := s.Begin(ended())
				require.ErrorIs(t, err, context.Canceled)
				require.False(t, txnsession.IsFatal(err))
				require.Contains(t, allowedAfter(t, err), "Begin")

				k.commitNext(s, "next")
				require.Equal(t, []txnsession.Verdict{txnsession.Aborted}, w.settled)
				require.Equal(t, []string{"next"}, k.committed())
			})
		})
	}
}

func TestBeginAbortsNothingUnasked(t *testing.T) {
	fail := func(k *kit, s *txnsession.Session) {
		txn, err := s.Enlist(new(part), txnsession.PhaseSend)
		require.NoError(k, err)
		txn.Fail(errors.New("failed"))
	}
	for name, lead := range map[string]func(*kit, *txnsession.Session){
		"open":   func(*kit, *txnsession.Session) {},
		"failed": fail,
		"interrupted Initialize": func(k *kit, s *txnsession.Session) {
			k.enlistPart(s, &part{discard: func(ctx context.Context) error { return ctx.Err() }})
			fail(k, s)
			require.Error(k, s.Initialize(ended()))
		},
		"the request was for the last transaction": func(k *kit, s *txnsession.Session) {
			require.Error(k, s.Abort(ended()))
			require.NoError(k, s.Begin(k.Ctx()))
			fail(k, s)
		},
		"Abort during an unresolved commit": func(k *kit, s *txnsession.Session) {
			k.leaveUnresolved(s, faultnet.CutBefore)
			require.ErrorIs(k, s.Abort(k.Ctx()), txnsession.ErrState)
			k.requireBeginRejected(s)
			k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
			require.Error(k, s.Commit(k.Ctx()))
		},
		"Abort during a running Commit": func(k *kit, s *txnsession.Session) {
			k.enlistPart(s, &part{flush: blocking(nil)})
			ctx, cancel := context.WithCancel(k.Ctx())
			committed := running(ctx, s.Commit)
			require.ErrorIs(k, s.Abort(k.Ctx()), txnsession.ErrState)
			cancel()
			require.Error(k, <-committed)
		},
		"prepared since": func(k *kit, s *txnsession.Session) {
			release := make(chan struct{})
			k.enlistPart(s, &part{flush: blocking(release)})
			prepared := running(k.Ctx(), preparing(s))
			require.Error(k, s.Abort(ended()))
			close(release)
			require.NoError(k, <-prepared)
		},
		"Commit since": func(k *kit, s *txnsession.Session) {
			require.NoError(k, preparing(s)(k.Ctx()))
			require.Error(k, s.Abort(ended()))
			require.Error(k, s.Commit(ended()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(_ *testing.T, k *kit) {
				s, _ := k.open("id", "r")
				lead(k, s)
				k.requireBeginRejected(s)
			})
		})
	}
}

func TestResumedSessionNeverBegins(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		_, p := k.prepared("id", "r")
		s := k.resume(p)
		require.Error(t, k.interruptAbort(s, faultnet.CutBefore))
		k.requireBeginRejected(s)
	})
}

func TestBeginFindsAFenceWhileItAborts(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "aborted")
		require.Error(t, s.Abort(ended()))
		owner := k.takeOver("id")
		err := s.Begin(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(owner, "owner's")
	})
}

func TestBeginReportsThatTheAbortCameTooLate(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "r")
		require.Error(t, s.Abort(ended()))
		require.NoError(t, k.resume(p).Commit(k.Ctx()))
		err := s.Begin(k.Ctx())
		require.ErrorContains(t, err, "another process has committed")
		require.False(t, txnsession.IsNotCommitted(err))
		k.commitNext(s, "next")
	})
}

// A promise that calls Begin would otherwise wait for the Abort that waits for the promise.
func TestBeginIsRejectedDuringAnAbort(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		release := make(chan struct{})
		k.enlistPart(s, &part{discard: blocking(release)})
		aborted := running(k.Ctx(), s.Abort)
		k.requireBeginRejected(s)
		close(release)
		require.NoError(t, <-aborted)
	})
}

func TestAbortJoinsTheAbortOfABegin(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "aborted")
		release := make(chan struct{})
		k.enlistPart(s, &part{discard: blocking(release)})
		require.Error(t, s.Abort(ended()))
		begun := running(k.Ctx(), s.Begin)
		k.requireBeginRejected(s)
		aborted := running(k.Ctx(), s.Abort)
		close(release)
		require.NoError(t, <-begun)
		require.NoError(t, <-aborted)
		require.NoError(t, k.writer(s).write(0, "next"))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"next"}, k.committed())
	})
}
