package txntest

import (
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// SetFetchQuota limits how many bytes per second each node serves to the clients
// with a client ID, like Kafka's consumer_byte_rate. Zero removes the limit. kgo's
// default client ID is "kgo". [Cluster.ReadCommitted] is exempt.
//
// As in Kafka, the rate is measured over 11 seconds, and a Fetch or ShareFetch
// that would exceed it returns a throttle time and no records. The records of
// such a ShareFetch are acquired nevertheless, which counts as a delivery. Unlike
// Kafka, a node keeps serving a client that ignores the throttle time.
func (c *Cluster) SetFetchQuota(clientID string, bytesPerSecond int) {
	for _, n := range c.nodes {
		if bytesPerSecond <= 0 {
			n.fetchQuotas.Delete(clientID)
			continue
		}
		known, _ := n.fetchQuotas.LoadOrStore(clientID, &fetchQuota{rate: float64(bytesPerSecond)})
		q := known.(*fetchQuota)
		q.mu.Lock()
		q.rate = float64(bytesPerSecond)
		q.mu.Unlock()
	}
}

// fetchQuota is the quota of one client ID on one node. A nil one limits nothing.
type fetchQuota struct {
	mu      sync.Mutex
	rate    float64
	samples []quotaSample // oldest first
}

// quotaSample counts the bytes of one second.
type quotaSample struct {
	start time.Time
	bytes int
}

// A sample counts for maxQuotaWindow. The rate is an average over at least minQuotaWindow, which
// permits a burst.
const (
	minQuotaWindow = 10 * time.Second
	maxQuotaWindow = 11 * time.Second
)

// fetchQuota returns the quota that applies to a request, or nil.
func (c *conn) fetchQuota(r *request) *fetchQuota {
	q, ok := c.node.fetchQuotas.Load(r.clientID)
	if !ok || c.user == c.cluster.admin.user {
		return nil
	}
	return q.(*fetchQuota)
}

// maxBytes lowers the size of a fetch to what an empty window allows.
func (q *fetchQuota) maxBytes(requested int32) int32 {
	if q == nil {
		return requested
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return int32(min(float64(requested), q.rate*minQuotaWindow.Seconds()))
}

// charge counts a response and returns 0. If the response would exceed the quota, it is not counted,
// and charge returns the throttle time.
func (q *fetchQuota) charge(now time.Time, resp kmsg.Response) (throttleMillis int32) {
	if q == nil {
		return 0
	}
	size := len(resp.AppendTo(nil))
	q.mu.Lock()
	defer q.mu.Unlock()
	q.samples = slices.DeleteFunc(q.samples, func(s quotaSample) bool { return now.Sub(s.start) >= maxQuotaWindow })
	if n := len(q.samples); n == 0 || now.Sub(q.samples[n-1].start) >= time.Second {
		q.samples = append(q.samples, quotaSample{start: now})
	}
	total := size
	for _, s := range q.samples {
		total += s.bytes
	}
	window := max(minQuotaWindow, now.Sub(q.samples[0].start))
	if millis := int32(1000 * (float64(total)/q.rate - window.Seconds())); millis > 0 {
		return millis
	}
	q.samples[len(q.samples)-1].bytes += size
	return 0
}
