package shareconsumer

import (
	"math"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// quota keeps a group's fetches from one broker below the client's quota. The broker acquires the records
// of a fetch before it checks the quota. If that is exceeded, it returns none, but they stay locked
// and their delivery count has increased. Waiting for the throttle time is not enough:
//
//  1. The quota counts the bytes of the last 11 seconds. The throttle time assumes that they were
//     spread evenly, so after a burst the next fetches are throttled too.
//  2. When their locks expire, those records are the oldest, and are acquired first.
//  3. After a few such rounds the group archives them, although no member has seen them.
//
// A throttled fetch therefore stops fetching for a whole quota window. Small fetches then continue at
// a rate below the one that the broker has served. That rate stays until the records are redelivered,
// and then grows, since the quota may have been raised. The members take turns at that rate.
//
// The consumer can neither release nor read the records of a throttled fetch, because the response does
// not name them. Nor can it test the quota with an empty fetch, since throttled bytes are not counted.
type quota struct {
	mu sync.Mutex // guards the fields below; no other mutex is locked while it is held

	served  [quotaSamples]servedBytes // the bytes fetched in each recent second, as a ring
	records int64                     // how many records the broker has returned in all

	throttledAt time.Time // when a fetch was last throttled; zero if none was
	windowBytes int64     // how many bytes the broker served in the window that set the rate
	growsAt     time.Time // when the rate begins to grow; zero if there has been no limit
	isGuess     bool      // the first fetch was throttled, so the rate says nothing about the quota

	turns turns
}

// servedBytes is how many bytes the broker returned in one second of Unix time.
type servedBytes struct{ second, bytes int64 }

const (
	// quotaSamples and quotaWindow are Kafka's defaults.
	quotaSamples = 11
	quotaWindow  = quotaSamples * time.Second
	// quotaShare is the fraction of the served rate that fetches may use. The rest is for the claim log's fetches.
	quotaShare = 0.8
	// minRate is the lowest rate, in bytes per second. It applies if other clients have used up the quota.
	minRate = 8 << 10
	// maxRate is a rate that limits nothing.
	maxRate = 1 << 30
	// slowDoubling is the doubling time of a rate that the broker has served. fastDoubling applies if the first
	// fetch is throttled, which says nothing about the quota: the process may have used it up before a restart.
	slowDoubling = 30 * time.Second
	fastDoubling = 5 * time.Second
	// maxRedeliveryWait keeps a long lock duration from freezing the rate.
	maxRedeliveryWait = time.Minute
)

// limit returns the bytes per second that may be fetched. ok is false if there is no limit. mu is held.
func (q *quota) limit(now time.Time) (rate float64, ok bool) {
	if q.growsAt.IsZero() {
		return 0, false
	}
	doubling := slowDoubling
	if q.isGuess {
		doubling = fastDoubling
	}
	doublings := max(0, now.Sub(q.growsAt).Seconds()) / doubling.Seconds()
	rate = max(minRate, quotaShare*float64(q.windowBytes)/quotaWindow.Seconds())
	rate *= math.Exp2(doublings)
	return rate, rate < maxRate
}

// maxBytes lowers the size of a fetch to one second's worth. A broker returns at least one batch.
func (q *quota) maxBytes(now time.Time, configured int32) int32 {
	q.mu.Lock()
	defer q.mu.Unlock()
	if rate, ok := q.limit(now); ok {
		return min(configured, int32(rate))
	}
	return configured
}

// allowsAt returns when a member that must wait should ask again.
func (q *quota) allowsAt() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.turns.notBefore
}

// allows reports whether a member may fetch now. If there is a limit, it asks for a turn, unless the member has one.
func (q *quota) allows(now time.Time, t *turn) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	rate, isLimited := q.limit(now)
	if !isLimited {
		return !now.Before(q.turns.notBefore)
	}
	if !q.isGranted(t) {
		q.turns.ask(now, t, rate)
	}
	return q.isGranted(t)
}

// isGranted reports whether the member has a turn. A throttled fetch revokes all turns. mu is held.
func (q *quota) isGranted(t *turn) bool { return t.grantedAt.After(q.throttledAt) }

// fetching uses up a member's turn. If the fetch fails, the next one is expected to return nothing too.
func (q *quota) fetching(t *turn) {
	q.mu.Lock()
	defer q.mu.Unlock()
	t.grantedAt = time.Time{}
	t.expected = 0
}

// servedFetch is a fetch that the quota allowed.
type servedFetch struct {
	sentAt         time.Time
	bytes, records int64
}

// fetched counts a member's fetch. If there is a limit, it delays the next turn for as long as the
// fetch's bytes take at the current rate.
func (q *quota) fetched(now time.Time, t *turn, f servedFetch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	t.expected = f.bytes
	q.records += f.records
	second := now.Unix()
	sample := &q.served[second%quotaSamples]
	if sample.second != second {
		*sample = servedBytes{second: second}
	}
	sample.bytes += f.bytes
	if f.bytes > 0 && q.precedesPause(f.sentAt) { // a throttled response is empty, and so can overtake this one
		q.windowBytes += f.bytes
		q.isGuess = false
	}
	if rate, ok := q.limit(now); ok {
		q.turns.charge(now, t, timeFor(f.bytes, rate))
	}
}

// precedesPause reports whether a fetch was sent before the last pause began. mu is held.
func (q *quota) precedesPause(sentAt time.Time) bool { return !sentAt.After(q.throttledAt) }

// throttledFetch is a fetch that exceeded the quota.
type throttledFetch struct {
	sentAt     time.Time
	maxRecords int32
	throttle   time.Duration // how long the broker tells the client to wait
	lock       time.Duration // the group's lock duration
}

// throttled stops the fetches until the quota's window is empty. It lowers their rate if the fetch says something new
// about the quota. It returns the pause and the rate, which is 0 without a limit.
func (q *quota) throttled(now time.Time, t *turn, f throttledFetch) (pause time.Duration, rate float64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	t.expected = unknownBytes
	keepsRate := q.precedesPause(f.sentAt) || q.isFirstOvershoot(f.maxRecords)
	q.throttledAt = now
	q.turns.delayUntil(now.Add(max(f.throttle, quotaWindow)))
	if !keepsRate {
		q.lowerRate(now, f.lock)
	}
	rate, _ = q.limit(now)
	return q.turns.notBefore.Sub(now), rate
}

// isFirstOvershoot reports whether the first throttled fetch, of that many records, was much larger than all before it. A
// member's fetches start small, so the served rate then says nothing about the quota. After a pause, the broker cuts the
// same fetch to what the quota allows, which does. mu is held.
func (q *quota) isFirstOvershoot(records int32) bool {
	return q.throttledAt.IsZero() && q.records > 0 && int64(records) > 2*q.records
}

// lowerRate sets the rate below the one that the broker has served. mu is held.
func (q *quota) lowerRate(now time.Time, lock time.Duration) {
	q.windowBytes = 0
	for _, sample := range q.served {
		if now.Unix()-sample.second < quotaSamples {
			q.windowBytes += sample.bytes
		}
	}
	q.isGuess = q.windowBytes == 0 && q.growsAt.IsZero()
	q.growsAt = q.turns.notBefore.Add(min(lock, maxRedeliveryWait))
}

// trackQuota passes a successful ShareFetch response to the node's quota. A throttled one may still
// list partitions, with the results of their acknowledgements. protocol.mu is held.
func (f *flight) trackQuota(resp *kmsg.ShareFetchResponse, lock time.Duration) {
	n := f.n
	served := servedFetch{sentAt: f.startedAt}
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			served.bytes += int64(len(rt.Partitions[i].Records))
		}
	}
	pr := n.proto
	now := pr.now()
	wasThrottled := resp.ThrottleMillis > 0 && served.bytes == 0
	if !wasThrottled {
		for _, got := range f.decoded {
			served.records += int64(len(got.recs))
		}
		n.quota.fetched(now, n.turn, served)
		return
	}
	pause, rate := n.quota.throttled(now, n.turn, throttledFetch{
		sentAt:     f.startedAt,
		maxRecords: f.req.(*kmsg.ShareFetchRequest).MaxRecords,
		throttle:   time.Duration(resp.ThrottleMillis) * time.Millisecond,
		lock:       lock,
	})
	pr.log.Log(kgo.LogLevelWarn, "a fetch exceeded the client's quota, so the group's members on this client slow down; the group redelivers the fetch's records when their locks expire, "+unlessFinished,
		"group", pr.group, "broker", n.id, "pause", pause, "bytes_per_second", int64(rate))
}
