package txnsession_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// Close does not know what becomes of a commit that has been sent.
func TestCloseBesideACommitThatWasSent(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		held := k.inject(kmsg.EndTxn, faultnet.Delay, 1, 0)
		committed := make(chan error, 1)
		go func() { committed <- s.Commit(context.Background()) }()
		require.NoError(t, held.WaitApplied(k.Ctx()))
		_ = s.Close(ended())
		held.Release()
		if err := <-committed; err != nil { // else the response was quicker than the end of the wait
			require.ErrorIs(t, err, txnsession.ErrClosed)
			require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		}
		require.Equal(t, []txnsession.Verdict{txnsession.Unknown}, w.settled)
		verdict, _ := k.outcome(s)
		require.Equal(t, txnsession.Committed, verdict)
		require.Equal(t, []string{"r"}, k.committed())
	})
}

// Nor does it call aborted what a Commit may be about to send: a participant would have the
// work done again.
func TestCloseDuringThePreCommitCheck(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		looking, proceed := make(chan struct{}), make(chan struct{})
		settled := make(chan txnsession.Verdict, 1)
		_, err := s.Enlist(&part{
			flush: func(context.Context) error {
				close(looking)
				<-proceed // whatever becomes of its context
				return nil
			},
			settle: func(v txnsession.Verdict) { settled <- v },
		}, txnsession.PhaseVerify)
		require.NoError(t, err)
		committed := make(chan error, 1)
		go func() { committed <- s.Commit(context.Background()) }()
		<-looking
		require.ErrorIs(t, s.Close(ended()), context.Canceled)
		require.Equal(t, txnsession.Unknown, <-settled)
		close(proceed)
		require.Error(t, <-committed)
	})
}

// What Close has called aborted is not committed afterward by a Commit that had begun.
func TestNoCommitIsSentAfterClose(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		for range 20 { // the end of the Commit's context races with it
			s, w := k.open("id", "r")
			require.True(t, txnsession.NeverSent(s.Commit(ended())), "everything is flushed")
			held := hold(context.Background())
			committed := make(chan error, 1)
			go func() { committed <- s.Commit(held) }()
			<-held.at
			require.ErrorIs(t, s.Close(ended()), context.Canceled)
			require.Equal(t, []txnsession.Verdict{txnsession.Aborted}, w.settled)
			close(held.proceed)
			err := <-committed
			require.ErrorIs(t, err, txnsession.ErrClosed)
			require.True(t, txnsession.NeverSent(err), "%v", err)
		}
		require.Zero(t, k.Requests(kmsg.EndTxn))
	})
}
