package shareconsumer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// serve counts a fetch that is sent and answered at the same time.
func (q *quota) serve(at time.Time, bytes int64) {
	q.fetched(at, new(turn), servedFetch{sentAt: at, bytes: bytes, records: 1})
}

// limitedQuota returns a quota that was throttled at that time, and then allows 80,000 bytes per second.
func limitedQuota(at time.Time, lock time.Duration) *quota {
	q := new(quota)
	q.serve(at.Add(-time.Minute), 5_000_000) // too old to count
	q.serve(at, 1_100_000)
	q.throttled(at, new(turn), throttledFetch{sentAt: at, throttle: time.Second, lock: lock})
	return q
}

func TestQuotaLimitsNothingWithoutAThrottle(t *testing.T) {
	const configured = 50 << 20
	var q quota
	now := time.Unix(1000, 0)
	q.serve(now, 5_000_000)
	for range 2 {
		require.True(t, q.allows(now, &turn{expected: unknownBytes}))
	}
	require.Zero(t, q.turns)
	require.EqualValues(t, configured, q.maxBytes(now, configured))
}

func TestQuotaLimitsFetchesAfterAThrottle(t *testing.T) {
	const configured, lock = 50 << 20, 30 * time.Second
	now := time.Unix(1000, 0)
	q := limitedQuota(now, lock)
	now = now.Add(quotaWindow)
	require.Equal(t, now, q.allowsAt())
	require.InDelta(t, 80_000, q.maxBytes(now, configured), 1)
	q.serve(now, 160_000)
	require.WithinDuration(t, now.Add(2*time.Second), q.allowsAt(), time.Millisecond)
	q.serve(now, 80_000)
	require.WithinDuration(t, now.Add(3*time.Second), q.allowsAt(), time.Millisecond, "simultaneous responses add up")

	require.InDelta(t, 80_000, q.maxBytes(now.Add(lock), configured), 1, "until the records are redelivered")
	require.InDelta(t, 160_000, q.maxBytes(now.Add(lock+slowDoubling), configured), 1)
	require.EqualValues(t, configured, q.maxBytes(now.Add(24*time.Hour), configured))
}

func TestQuotaThatOthersHaveUsedUp(t *testing.T) {
	var q quota
	now := time.Unix(1000, 0)
	for range 2 { // the fetches of two members count as one throttle
		q.throttled(now, new(turn), throttledFetch{sentAt: now, throttle: time.Minute, lock: time.Second})
	}
	q.serve(now, 0) // a late response does not end the pause
	require.Equal(t, now.Add(time.Minute), q.allowsAt())

	now = q.allowsAt()
	require.EqualValues(t, minRate, q.maxBytes(now, 1<<20))
	require.EqualValues(t, 2*minRate, q.maxBytes(now.Add(time.Second+fastDoubling), 1<<20))
	q.serve(now, 1<<20)
	require.Equal(t, now.Add(quotaWindow), q.allowsAt(), "a large batch counts only for one window")
}

func TestQuotaCountsAResponseThatAThrottledOneHasOvertaken(t *testing.T) {
	var q quota
	now := time.Unix(1000, 0)
	q.throttled(now, new(turn), throttledFetch{sentAt: now})
	q.serve(now, 1_100_000)
	require.InDelta(t, 160_000, q.maxBytes(now.Add(quotaWindow+slowDoubling), 1<<20), 1)
}

func TestMembersGetTheirTurnsInOrder(t *testing.T) {
	now := time.Unix(1000, 0)
	q := limitedQuota(now, time.Minute)
	busy, seldom := &turn{expected: 20_000}, &turn{expected: unknownBytes}
	require.False(t, q.allows(now, busy))
	require.False(t, q.allows(now, seldom))

	now = q.allowsAt()
	require.False(t, q.allows(now, seldom))
	require.True(t, q.allows(now, busy))
	require.WithinDuration(t, now.Add(250*time.Millisecond), q.allowsAt(), time.Millisecond)
	q.fetching(busy)

	now = q.allowsAt()
	require.False(t, q.allows(now, busy), "the turn is the other member's, although that one is not asking now")
	require.Equal(t, now.Add(longestTurn), q.allowsAt())

	now = q.allowsAt()
	require.True(t, q.allows(now, busy))
	require.Equal(t, now, q.allowsAt(), "its last fetch has returned nothing")
	require.True(t, q.allows(now, seldom))

	q.throttled(now, busy, throttledFetch{sentAt: now})
	require.False(t, q.allows(now, seldom))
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
