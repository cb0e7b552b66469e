package shareconsumer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestQuotaLimitsFetchesAfterAThrottle(t *testing.T) {
	const configured, lock = 50 << 20, 30 * time.Second
	var q quota
	now := time.Unix(1000, 0)
	q.fetched(now.Add(-time.Minute), 5_000_000) // too old to count
	q.fetched(now, 1_100_000)
	require.Zero(t, q.notBefore)
	require.EqualValues(t, configured, q.maxBytes(now, configured))

	q.throttled(now, time.Second, lock)
	now = now.Add(quotaWindow)
	require.Equal(t, now, q.notBefore)
	require.InDelta(t, 80_000, q.maxBytes(now, configured), 1)
	q.fetched(now, 160_000)
	require.WithinDuration(t, now.Add(2*time.Second), q.notBefore, time.Millisecond)

	require.InDelta(t, 80_000, q.maxBytes(now.Add(lock), configured), 1, "until the records are redelivered")
	require.InDelta(t, 160_000, q.maxBytes(now.Add(lock+slowDoubling), configured), 1)
	require.EqualValues(t, configured, q.maxBytes(now.Add(24*time.Hour), configured))
}

func TestQuotaThatOthersHaveUsedUp(t *testing.T) {
	var q quota
	now := time.Unix(1000, 0)
	q.throttled(now, time.Minute, time.Second)
	require.Equal(t, now.Add(time.Minute), q.notBefore)
	require.EqualValues(t, minRate, q.maxBytes(q.notBefore, 1<<20))
	require.EqualValues(t, 2*minRate, q.maxBytes(q.notBefore.Add(time.Second+fastDoubling), 1<<20))

	now = q.notBefore
	q.fetched(now, 1<<20)
	require.Equal(t, now.Add(quotaWindow), q.notBefore, "a large batch counts only for one window")
}
