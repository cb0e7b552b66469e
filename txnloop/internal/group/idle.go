package group

import (
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// fetchWatch tells when a health check would find nothing new. A check lists every partition three times,
// which on 1,000 partitions adds up to 3 GB a day.
//
// A member looks up its topics and the end offsets of its partitions every query.CheckInterval. While it has
// read all of them to the end and the fetch responses stay empty, it checks only every idleCheckInterval. Any
// record, error, open transaction or missing response restores the short interval. A member without partitions,
// or with a kgo.FetchMaxWait above maxSilence, saves less or nothing.
//
// In a fetch session (KIP-227), a response includes a partition only if it has records, an error, or a new
// high watermark or log start. So while every leader keeps returning empty responses, the cluster is
// reachable and the results of the last check still hold. kgo shows neither empty responses nor retriable
// errors in a poll, which is why they are recognized by their size. Without a session, no response is empty
// and no check is skipped.
//
// A longer interval for all healthy members was rejected. An open transaction or one failing partition
// leaves the fetches successful, and would be reported late.
type fetchWatch struct {
	mu        sync.Mutex
	maxWait   time.Duration           // kgo's FetchMaxWait; 0 before the first check
	brokers   map[int32]brokerFetches // the leaders at the last check, and any others that kgo fetches from
	changedAt time.Time               // when the last response arrived that was not empty
	checkedAt time.Time               // when the last check began
}

// brokerFetches is the state of the fetches from one broker.
type brokerFetches struct {
	isInFlight bool      // a fetch has been sent, and has no response yet
	emptyAt    time.Time // when the last response arrived, if it was empty; otherwise zero
}

const (
	// maxEmptyBytes lies between the size of a response without partitions, at most 22 bytes, and that of one
	// with a partition, at least 50.
	maxEmptyBytes = 32
	// maxSilence is how old a broker's last empty response may be. Up to three check intervals then pass
	// until a problem is reported, which must take less than 15 s in all.
	maxSilence = 2 * time.Second
	// settleTime is how long after a change checks are never skipped. It outlasts kgo's backoff for a failing
	// partition, during which kgo fetches only the others.
	settleTime = 2 * query.CheckInterval
	// idleCheckInterval is how often even an idle member is checked. That finds what no fetch shows, such as the
	// deletion of a topic that only other members read.
	idleCheckInterval = 5 * time.Minute
)

// noteRequest adds a broker to which kgo has sent a Fetch or ListOffsets.
func (w *fetchWatch) noteRequest(node int32, key kmsg.Key) {
	if key != kmsg.Fetch && key != kmsg.ListOffsets {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	b := w.brokers[node]
	if key == kmsg.Fetch {
		b.isInFlight = true
	}
	w.brokers[node] = b
}

// noteResponse records whether a broker's response was an empty fetch, or shows that something has changed.
func (w *fetchWatch) noteResponse(node int32, key kmsg.Key, e2e kgo.BrokerE2E) {
	if key != kmsg.Fetch && key != kmsg.OffsetForLeaderEpoch { // kgo does not fetch a partition that it is validating
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	isShortFetch := key == kmsg.Fetch && e2e.Err() == nil && e2e.BytesRead <= maxEmptyBytes
	// A response that is throttled, or has an error for the whole request, is as short but comes immediately.
	hasWaited := e2e.DurationE2E() >= w.maxWait/2
	if isShortFetch && hasWaited {
		w.brokers[node] = brokerFetches{emptyAt: time.Now()}
		return
	}
	w.changedAt = time.Now()
	if key == kmsg.Fetch {
		w.brokers[node] = brokerFetches{}
	}
}

// beginCheck forgets the brokers that may no longer lead a partition. The check's requests add the leaders.
func (w *fetchWatch) beginCheck(maxWait time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.maxWait = maxWait
	w.checkedAt = time.Now()
	maps.DeleteFunc(w.brokers, func(_ int32, b brokerFetches) bool { return !b.isInFlight })
}

// isQuiet reports whether the fetches show that nothing has changed since the last check.
func (w *fetchWatch) isQuiet() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, b := range w.brokers {
		if time.Since(b.emptyAt) >= maxSilence {
			return false
		}
	}
	isUnchanged := w.changedAt.Before(w.checkedAt)
	hasSettled := time.Since(w.changedAt) >= settleTime
	isCheckRecent := time.Since(w.checkedAt) < idleCheckInterval
	return len(w.brokers) > 0 && isUnchanged && hasSettled && isCheckRecent
}

// isIdle reports whether the member has read all of its partitions to the end, and nothing has happened since.
func (ms *membership) isIdle() bool {
	if !ms.fetchWatch.isQuiet() || ms.checkGroup() != nil {
		return false
	}
	// Without arguments, these two pause nothing and only return what is paused. Fetches show nothing about that.
	hasPaused := len(ms.cl.PauseFetchPartitions(nil)) > 0 || len(ms.cl.PauseFetchTopics()) > 0
	if hasPaused {
		return false
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, a := range ms.owned.partitions {
		if a.high < 0 || a.next != a.high || a.rewindTo != nil {
			return false
		}
	}
	return true
}

// awaitCheck waits until the next health check is due. It returns false if the membership is abandoned.
func (ms *membership) awaitCheck(ticks <-chan time.Time, hadProblem bool) bool {
	for {
		select {
		case <-ticks:
			if hadProblem || !ms.isIdle() {
				return true
			}
		case <-ms.ctx.Done():
			return false
		}
	}
}
