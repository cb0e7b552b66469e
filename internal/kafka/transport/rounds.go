package transport

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// rounds coalesces requests whose response must be newer than the call. One request per key
// is in flight, and callers that arrive in the meantime share the next one. With
// singleflight they would get the in-flight request's response, which may be stale.
type rounds[K comparable, V any] struct {
	mu   sync.Mutex
	next map[K]*round[K, V] // has a key while its goroutine runs; nil if nobody waits for the next request
}

// item is an entry of a batched request: a transactional ID, or a topic and partition.
type item struct {
	name      string
	partition int32
}

func (a item) compare(b item) int {
	return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.partition, b.partition))
}

// distinctNames returns the names of items, sorted and without duplicates.
func distinctNames(items []item) []string {
	names := make([]string, len(items))
	for i, it := range items {
		names[i] = it.name
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// round is one request. result and err may be read once done is closed.
type round[K, V any] struct {
	send    func(context.Context, K, []item) (V, error) // supplied by the round's first caller
	items   []item                                      // items of all the round's callers; see batch
	ctx     context.Context                             // canceled when the last caller leaves
	cancel  context.CancelFunc
	callers int // number of callers that have joined and not left early
	done    chan struct{}
	result  V
	err     error
}

// share returns the result of a call to send that starts after share was called. Callers
// must not modify the result.
func (rs *rounds[K, V]) share(ctx context.Context, c *Client, key K, send func(context.Context, K) (V, error)) (V, error) {
	return rs.batch(ctx, c, key, item{}, func(ctx context.Context, key K, _ []item) (V, error) { return send(ctx, key) })
}

// batch is like share for a request that lists items. send gets those of all callers that
// share the request.
func (rs *rounds[K, V]) batch(ctx context.Context, c *Client, key K, it item, send func(context.Context, K, []item) (V, error)) (none V, _ error) {
	r := rs.join(c, key, it, send)
	if r == nil {
		return none, kgo.ErrClientClosed
	}
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		rs.leave(key, r)
		return none, newContextError(ctx, nil)
	}
}

// join returns the next round, or nil if the client is closed.
func (rs *rounds[K, V]) join(c *Client, key K, it item, send func(context.Context, K, []item) (V, error)) *round[K, V] {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r, running := rs.next[key]
	if !running {
		running = c.spawn(func() { rs.run(key) })
	}
	if !running {
		return nil
	}
	if r == nil {
		r = &round[K, V]{send: send, done: make(chan struct{})}
		// Close cancels the request by closing its lane.
		r.ctx, r.cancel = context.WithCancel(context.Background()) //nolint:gosec // run or leave cancels it
		if rs.next == nil {
			rs.next = make(map[K]*round[K, V])
		}
		rs.next[key] = r
	}
	r.callers++
	if it != (item{}) {
		r.items = append(r.items, it)
	}
	return r
}

// leave removes a caller from r, and cancels r if no caller is left.
func (rs *rounds[K, V]) leave(key K, r *round[K, V]) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r.callers--
	if r.callers > 0 {
		return
	}
	r.cancel()
	if rs.next[key] == r {
		rs.next[key] = nil
	}
}

// run sends the rounds of a key one after the other, until no caller waits.
func (rs *rounds[K, V]) run(key K) {
	for r := rs.take(key); r != nil; r = rs.take(key) {
		r.result, r.err = r.send(r.ctx, key, r.items)
		r.cancel()
		close(r.done)
	}
}

// take returns the next round and closes it to new callers. It returns nil if run should
// exit.
func (rs *rounds[K, V]) take(key K) *round[K, V] {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.next[key]
	if r == nil {
		delete(rs.next, key)
	} else {
		rs.next[key] = nil
	}
	return r
}
