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
	q.fetched(now.Add(-time.Minute), 5_000_000, 1) // too old to count
	q.fetched(now, 1_100_000, 1)
	require.Zero(t, q.notBefore)
	require.EqualValues(t, configured, q.maxBytes(now, configured))

	q.throttled(now, throttledFetch{sentAt: now, throttle: time.Second, lock: lock})
	now = now.Add(quotaWindow)
	require.Equal(t, now, q.notBefore)
	require.InDelta(t, 80_000, q.maxBytes(now, configured), 1)
	q.fetched(now, 160_000, 1)
	require.WithinDuration(t, now.Add(2*time.Second), q.notBefore, time.Millisecond)

	require.InDelta(t, 80_000, q.maxBytes(now.Add(lock), configured), 1, "until the records are redelivered")
	require.InDelta(t, 160_000, q.maxBytes(now.Add(lock+slowDoubling), configured), 1)
	require.EqualValues(t, configured, q.maxBytes(now.Add(24*time.Hour), configured))
}

func TestQuotaThatOthersHaveUsedUp(t *testing.T) {
	var q quota
	now := time.Unix(1000, 0)
	first := throttledFetch{sentAt: now, throttle: time.Minute, lock: time.Second}
	q.throttled(now, first)
	q.throttled(now, first) // that of another member, which must not count as a second throttle
	q.fetched(now, 100, 1)  // nor may a late response end the pause
	require.Equal(t, now.Add(time.Minute), q.notBefore)
	require.EqualValues(t, minRate, q.maxBytes(q.notBefore, 1<<20))
	require.EqualValues(t, 2*minRate, q.maxBytes(q.notBefore.Add(time.Second+fastDoubling), 1<<20))

	now = q.notBefore
	q.fetched(now, 1<<20, 1)
	require.Equal(t, now.Add(quotaWindow), q.notBefore, "a large batch counts only for one window")
}

func TestMembersTakeTurnsOnlyUnderALimit(t *testing.T) {
	var q quota
	now := time.Unix(1000, 0)
	fresh, idle, busy := lastFetch{}, lastFetch{isKnown: true}, lastFetch{isKnown: true, bytes: 20_000}
	require.True(t, q.takeTurn(now, fresh))
	require.True(t, q.takeTurn(now, busy))
	require.Zero(t, q.allowsAt())

	q.fetched(now, 1_100_000, 1)
	q.throttled(now, throttledFetch{sentAt: now, lock: time.Minute})
	require.False(t, q.takeTurn(now, idle))
	for member, turn := range map[lastFetch]time.Duration{fresh: time.Second, idle: 0, busy: 250 * time.Millisecond} {
		now = q.allowsAt()
		require.True(t, q.takeTurn(now, member))
		require.WithinDuration(t, now.Add(turn), q.allowsAt(), time.Millisecond)
	}
}

func TestGroupQuotaIsKeptUntilTheLastMemberLeaves(t *testing.T) {
	quotas := groupQuotas{byGroup: make(map[string]*brokerQuotas)}
	firstAt, leaveFirst := quotas.join("billing")
	secondAt, leaveSecond := quotas.join("billing")
	require.Same(t, firstAt(1), secondAt(1))
	require.NotSame(t, firstAt(1), firstAt(2))

	leaveFirst()
	leaveFirst()
	require.Len(t, quotas.byGroup, 1)
	leaveSecond()
	require.Empty(t, quotas.byGroup)
}
