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
	mu          sync.Mutex                // guards the fields below; no other mutex is locked while it is held
	served      [quotaSamples]servedBytes // the bytes fetched in each recent second, as a ring
	rate        float64                   // bytes per second at growsAt; 0 if there is no limit
	growsAt     time.Time                 // when the rate begins to grow; zero if no fetch was ever throttled
	doubling    time.Duration             // how long the rate takes to double
	notBefore   time.Time                 // earliest time of the next fetch; it never moves back
	throttledAt time.Time                 // when the last pause began
	records     int64                     // how many records the broker has returned in all
}

// servedBytes is how many bytes the broker returned in one second of Unix time.
type servedBytes struct{ second, bytes int64 }

// lastFetch is what one member's last fetch from a broker returned. Its next one is expected to return as much.
type lastFetch struct {
	isKnown bool // false before the first response, and after a throttled one
	bytes   int64
}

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
	if q.rate == 0 {
		return 0, false
	}
	doublings := max(0, now.Sub(q.growsAt).Seconds()) / q.doubling.Seconds()
	rate = q.rate * math.Exp2(doublings)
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

// allowsAt returns the earliest time of the next fetch.
func (q *quota) allowsAt() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.notBefore
}

// takeTurn reports whether a member may fetch now. If there is a limit, the other members then wait for as long
// as the expected bytes take. Otherwise all would fetch at once, before the first response delays them.
func (q *quota) takeTurn(now time.Time, last lastFetch) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if now.Before(q.notBefore) {
		return false
	}
	rate, isLimited := q.limit(now)
	if !isLimited {
		return true
	}
	turn := time.Second // see maxBytes
	if last.isKnown {
		turn = min(turn, timeFor(last.bytes, rate))
	}
	q.delayUntil(now.Add(turn))
	return true
}

// fetched counts the bytes and records of a fetch. If there is a limit, it delays the next fetch for as long as
// those bytes take at the current rate.
func (q *quota) fetched(now time.Time, bytes, records int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.records += records
	second := now.Unix()
	sample := &q.served[second%quotaSamples]
	if sample.second != second {
		*sample = servedBytes{second: second}
	}
	sample.bytes += bytes
	if rate, ok := q.limit(now); ok {
		q.delayUntil(now.Add(timeFor(bytes, rate)))
	}
}

// timeFor returns how long bytes take at a rate. The broker counts them for at most one window.
func timeFor(bytes int64, rate float64) time.Duration {
	return min(quotaWindow, time.Duration(float64(bytes)/rate*float64(time.Second)))
}

// delayUntil allows no fetch before t. mu is held.
func (q *quota) delayUntil(t time.Time) {
	if t.After(q.notBefore) {
		q.notBefore = t
	}
}

// throttledFetch is a fetch that exceeded the quota.
type throttledFetch struct {
	sentAt     time.Time
	maxRecords int32
	throttle   time.Duration // how long the broker tells the client to wait
	lock       time.Duration // the group's lock duration
}

// throttled stops the fetches until the quota's window is empty, and lowers their rate. It returns the pause and the rate.
func (q *quota) throttled(now time.Time, f throttledFetch) (pause time.Duration, rate float64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	wasSentBeforePause := !f.sentAt.After(q.throttledAt) // another member has reported the same excess
	keepsRate := wasSentBeforePause || q.isFirstOvershoot(f.maxRecords)
	q.throttledAt = now
	q.delayUntil(now.Add(max(f.throttle, quotaWindow)))
	if !keepsRate {
		q.lowerRate(now, f.lock)
	}
	return q.notBefore.Sub(now), q.rate
}

// isFirstOvershoot reports whether the first throttled fetch, of that many records, was much larger than all before it. A
// member's fetches start small, so the served rate then says nothing about the quota. After a pause, the broker cuts the
// same fetch to what the quota allows, which does. mu is held.
func (q *quota) isFirstOvershoot(records int32) bool {
	return q.notBefore.IsZero() && q.records > 0 && int64(records) > 2*q.records
}

// lowerRate sets the rate below the one that the broker has served. mu is held.
func (q *quota) lowerRate(now time.Time, lock time.Duration) {
	var bytes int64
	for _, sample := range q.served {
		if now.Unix()-sample.second < quotaSamples {
			bytes += sample.bytes
		}
	}
	q.rate = quotaShare * float64(bytes) / quotaWindow.Seconds()
	q.doubling = slowDoubling
	if bytes == 0 && q.growsAt.IsZero() {
		q.doubling = fastDoubling
	}
	q.rate = max(q.rate, minRate)
	q.growsAt = q.notBefore.Add(min(lock, maxRedeliveryWait))
}

// trackQuota passes a successful ShareFetch response to the node's quota. A throttled one may still
// list partitions, with the results of their acknowledgements. protocol.mu is held.
func (f *flight) trackQuota(resp *kmsg.ShareFetchResponse, lock time.Duration) {
	n := f.n
	var bytes int64
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			bytes += int64(len(rt.Partitions[i].Records))
		}
	}
	pr := n.proto
	now := pr.now()
	wasThrottled := resp.ThrottleMillis > 0 && bytes == 0
	n.lastFetch = lastFetch{isKnown: !wasThrottled, bytes: bytes}
	if !wasThrottled {
		var records int64
		for _, got := range f.decoded {
			records += int64(len(got.recs))
		}
		n.quota.fetched(now, bytes, records)
		return
	}
	pause, rate := n.quota.throttled(now, throttledFetch{
		sentAt:     f.startedAt,
		maxRecords: f.req.(*kmsg.ShareFetchRequest).MaxRecords,
		throttle:   time.Duration(resp.ThrottleMillis) * time.Millisecond,
		lock:       lock,
	})
	pr.log.Log(kgo.LogLevelWarn, "a fetch exceeded the client's quota, so its members of the group slow down; the group redelivers the fetch's records when their locks expire, "+unlessFinished,
		"group", pr.group, "broker", n.id, "pause", pause, "bytes_per_second", int64(rate))
}
