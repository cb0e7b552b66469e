package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A caller often waits for a request that is not its own, such as a shared lookup or the registration of its partition.
// If its context is done meanwhile, it has seen no error that it could report. So the client remembers what holds up
// its requests now, for as long as that lasts. This only goes into messages, and decides nothing.

// obstacles is what a client remembers.
type obstacles struct {
	dials     failedDials
	throttles throttles
	retries   coordinatorRetries
}

// Unreachable returns the error of the last dial if dials to all brokers have failed since the client last received a
// response. Otherwise it returns nil.
func (c *Client) Unreachable() error {
	addresses, last := c.obstacles.dials.get()
	if last == nil {
		return nil
	}
	brokers := cmp.Or(len(c.lookupClient.DiscoveredBrokers()), len(c.lookupClient.SeedBrokers()))
	if addresses < brokers {
		return nil
	}
	if errors.Is(last, context.DeadlineExceeded) { // a dial's timeout must not look like the caller's deadline
		last = errors.New(last.Error())
	}
	return fmt.Errorf("no broker is reachable: %w", last)
}

// failedDials holds the dials that have failed since the last response was read.
type failedDials struct {
	hasAny atomic.Bool // spares a healthy client's requests the mutex

	mu        sync.Mutex
	addresses map[brokerAddress]struct{}
	last      error
}

type brokerAddress struct {
	host string
	port int32
}

func (d *failedDials) add(to brokerAddress, err error) {
	// A lane that is retired closes its own kgo client. In a caller's error, that would look like the end of the netclient.
	wasWithdrawn := errors.Is(err, errNotConnected) || errors.Is(err, context.Canceled) || errors.Is(err, kgo.ErrClientClosed)
	hasResponded := codeOf(err) != 0 // as when it rejects the login
	if wasWithdrawn || hasResponded {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.addresses == nil {
		d.addresses = make(map[brokerAddress]struct{})
	}
	d.addresses[to] = struct{}{}
	d.last = err
	d.hasAny.Store(true)
}

func (d *failedDials) clear() {
	if !d.hasAny.Load() {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.addresses = nil
	d.last = nil
	d.hasAny.Store(false)
}

func (d *failedDials) get() (addresses int, last error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.addresses), d.last
}

// ThrottleError says that a broker delays the client's Produce requests.
type ThrottleError struct {
	Node  int32
	Pause time.Duration // what the broker has last asked for
}

func (e *ThrottleError) Error() string {
	return fmt.Sprintf("broker %d has throttled this client for %v, because it exceeds a quota", e.Node, e.Pause)
}

// Throttled returns a [*ThrottleError] if a broker is delaying Produce requests, and otherwise nil.
func (c *Client) Throttled(node int32) error {
	t := &c.obstacles.throttles
	t.mu.Lock()
	defer t.mu.Unlock()
	last, ok := t.byNode[node]
	if !ok || time.Since(last.at) > last.pause+throttleGap {
		return nil
	}
	return &ThrottleError{node, last.pause}
}

// throttleGap bridges the time from the end of one pause to the response that asks for the next.
const throttleGap = time.Second

// throttles holds the last pause that each broker has asked for in a Produce response.
type throttles struct {
	mu     sync.Mutex
	byNode map[int32]throttle
}

type throttle struct {
	at    time.Time
	pause time.Duration
}

// note records the throttle time of resp, which may be nil.
func (t *throttles) note(node int32, resp kmsg.Response) {
	produced, _ := resp.(*kmsg.ProduceResponse)
	if produced == nil || produced.ThrottleMillis <= 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byNode == nil {
		t.byNode = make(map[int32]throttle)
	}
	t.byNode[node] = throttle{time.Now(), time.Duration(produced.ThrottleMillis) * time.Millisecond}
}

// CoordinatorObstacle returns why a request for a transactional ID is being retried or has no coordinator, or nil.
func (c *Client) CoordinatorObstacle(id string) error {
	return cmp.Or(c.Unreachable(), c.coordinators.txn.blockingError(id), c.obstacles.retries.get(id))
}

// coordinatorRetries holds the last error of the running calls to transaction coordinators.
type coordinatorRetries struct {
	mu   sync.Mutex
	byID map[string]error
}

func (r *coordinatorRetries) set(id string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byID == nil {
		r.byID = make(map[string]error)
	}
	r.byID[id] = err
}

// remove is called when a call that has been retried returns. Another call for the ID sets its error again with its
// next retry.
func (r *coordinatorRetries) remove(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byID, id)
}

func (r *coordinatorRetries) get(id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byID[id]
}
