package txnsession_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

var errBoom = errors.New("boom")

// A participant's failure is not overwritten by Commit or Prepare, whenever and however it is
// reported.
func TestFailureOfAParticipant(t *testing.T) {
	t.Parallel()
	for call, end := range map[string]func(*txnsession.Session, context.Context) error{
		"commit": (*txnsession.Session).Commit,
		"prepare": func(s *txnsession.Session, ctx context.Context) error {
			_, err := s.Prepare(ctx)
			return err
		},
	} {
		for when, fail := range map[string]func(*txnsession.Txn, *part){
			"before":            func(txn *txnsession.Txn, _ *part) { txn.Fail(errBoom) },
			"returned by Flush": func(_ *txnsession.Txn, p *part) { p.flush = func(context.Context) error { return errBoom } },
			"reported in Flush": func(txn *txnsession.Txn, p *part) {
				p.flush = func(context.Context) error { txn.Fail(errBoom); return nil }
			},
		} {
			for _, phase := range []txnsession.Phase{txnsession.PhaseSend, txnsession.PhaseVerify} {
				t.Run(call+", "+when+", phase "+string('0'+rune(phase)), func(t *testing.T) {
					onTV2(t, func(t *testing.T, k *kit) {
						s, _ := k.open("id", "r")
						p := new(part)
						txn, err := s.Enlist(p, phase)
						require.NoError(t, err)
						fail(txn, p)
						err = end(s, k.Ctx())
						require.ErrorIs(t, err, errBoom)
						require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err), "%v", err)
						e, ok := errors.AsType[*txnsession.Error](s.Err())
						require.True(t, ok)
						require.Equal(t, txnsession.StateAbortableError, e.State, "the state after the failure")
						require.NotContains(t, e.Allowed, "Commit")
						require.Zero(t, k.Requests(kmsg.EndTxn))
						require.NoError(t, s.Abort(k.Ctx()))
						require.Equal(t, 1, k.Requests(kmsg.EndTxn))
						require.Empty(t, k.committed())
					})
				})
			}
		}
	}
}

// A Flush that fails while its context is canceled has failed. It was not only interrupted, and its
// records would be missing from the commit.
func TestFlushFailsDuringCancellation(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		ctx, cancel := context.WithCancel(context.Background())
		w.flush = func(context.Context) error {
			w.flush = nil
			cancel()
			return errBoom
		}
		require.Error(t, s.Commit(ctx))
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
	})
}

// interrupted returns a Flush or Discard that ends the context of its call the first time.
func interrupted(cancel context.CancelFunc) func(context.Context) error {
	first := true
	return func(ctx context.Context) error {
		if !first {
			return nil
		}
		first = false
		cancel()
		<-ctx.Done()
		return ctx.Err()
	}
}

// A Commit whose context is canceled in Flush has sent nothing. The transaction takes no more work,
// and can be committed or aborted.
func TestCommitInterruptedInFlush(t *testing.T) {
	for name, end := range map[string]func(*txnsession.Session, context.Context) error{
		"commit": (*txnsession.Session).Commit, "abort": (*txnsession.Session).Abort,
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "r")
				ctx, cancel := context.WithCancel(k.Ctx())
				w.flush = interrupted(cancel)
				err := s.Commit(ctx)
				require.True(t, txnsession.NeverSent(err), "%v", err)
				require.False(t, txnsession.IsNotCommitted(err) || txnsession.IsOutcomeUnknown(err), "%v", err)
				require.Equal(t, txnsession.StateInTransaction, s.State())
				require.Equal(t, []string{"Prepare", "Commit", "Abort", "Heartbeat", "Outcome", "Close"}, allowed(t, err))
				err = w.write(1, "more")
				require.ErrorIs(t, err, txnsession.ErrState)
				require.NotContains(t, allowed(t, err), "AddPartitions")
				require.Zero(t, k.Requests(kmsg.EndTxn))
				require.NoError(t, end(s, k.Ctx()))
				require.Equal(t, name == "commit", len(k.committed()) == 1)
			})
		})
	}
}

// allowed returns the calls that an error names as legal.
func allowed(t *testing.T, err error) []string {
	t.Helper()
	var e *txnsession.Error
	require.ErrorAs(t, err, &e)
	return e.Allowed
}

// Participants may have dropped records when an Abort is interrupted. It cannot be followed by
// a Commit.
func TestAbortInterruptedInDiscard(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		ctx, cancel := context.WithCancel(k.Ctx())
		w.discard = interrupted(cancel)
		err := s.Abort(ctx)
		require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err), "%v", err)
		require.Equal(t, txnsession.StateAbortableError, s.State())
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		require.Zero(t, k.Requests(kmsg.EndTxn))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Empty(t, k.committed())
	})
}

// Invariant 5: if a participant learns in Discard that another session has taken over, the
// session sends nothing more.
func TestFencedInDiscard(t *testing.T) {
	for name, call := range map[string]func(*txnsession.Session, context.Context) error{
		"abort": (*txnsession.Session).Abort, "initialize": (*txnsession.Session).Initialize,
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "r")
				if name == "initialize" {
					w.txn.Fail(kerr.OutOfOrderSequenceNumber)
				}
				k.owned("id")
				w.discard = func(context.Context) error {
					w.txn.Fail(&txnsession.Error{Op: "produce", Err: kerr.ProducerFenced})
					return nil
				}
				inits := k.Requests(kmsg.InitProducerID)
				err := call(s, k.Ctx())
				require.True(t, txnsession.IsFenced(err), "%v", err)
				require.Equal(t, txnsession.StateFatalError, s.State())
				require.Zero(t, k.Requests(kmsg.EndTxn))
				require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
			})
		})
	}
}

// What a participant saw in the pre-commit check of one Prepare may have changed by the next.
func TestEachPrepareRunsThePreCommitCheck(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		looks := 0
		var lost error
		_, err := s.Enlist(&part{flush: func(context.Context) error { looks++; return lost }}, txnsession.PhaseVerify)
		require.NoError(t, err)
		require.True(t, txnsession.NeverSent(s.Commit(ended())))
		require.Zero(t, looks, "everything is flushed, and the commit was not about to be sent")
		busy := k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.CoordinatorLoadInProgress.Code)
		_, err = s.Prepare(k.until(busy, 1))
		require.True(t, txnsession.NeverSent(err), "%v", err)
		require.Equal(t, 1, looks)
		busy.Remove()
		lost = errBoom
		_, err = s.Prepare(k.Ctx())
		require.ErrorIs(t, err, errBoom)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
	})
}
