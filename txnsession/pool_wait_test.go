package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// timedOutDo returns the message of a Do that gets no session within its deadline.
func (k *kit) timedOutDo(p *txnsession.Pool) string {
	k.Helper()
	err := p.Do(k.Within(3*time.Second), func(context.Context, *txnsession.Session) error { return nil })
	require.ErrorIs(k, err, context.DeadlineExceeded)
	require.True(k, txnsession.NeverSent(err), "%v", err)
	require.False(k, txnsession.IsFatal(err) || txnsession.IsAbortable(err), "%v", err)
	return err.Error()
}

func TestQuietPoolNamesAnOutage(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(4)
		idleFor(15 * time.Second)
		k.Net.DownAll()
		for range 4 {
			text := k.timedOutDo(p)
			require.Contains(t, text, "connection refused")
			require.NotContains(t, text, "sessions are acquired")
		}
		k.Net.UpAll()
	})
}

func TestQuietPoolNamesItsCoordinatorsError(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(4)
		idleFor(15 * time.Second)
		k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever,
			Action: faultnet.Answer, Code: kerr.CoordinatorLoadInProgress.Code,
		})
		require.Contains(t, k.timedOutDo(p), "COORDINATOR_LOAD_IN_PROGRESS")
	})
}

func TestFullPoolNamesAnOutageOnlyWhileItLasts(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		const full = "1 of 1 sessions are acquired and not released"
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		require.Contains(t, k.timedOutDo(p), full+")")

		k.Net.DownAll()
		require.Error(t, s.Commit(k.Within(10*time.Second)))
		require.Contains(t, k.timedOutDo(p), full+"; no broker is reachable")

		k.Net.UpAll()
		require.NoError(t, s.Commit(k.Ctx()))
		require.Contains(t, k.timedOutDo(p), full+")")
		p.Release(s)
	})
}
