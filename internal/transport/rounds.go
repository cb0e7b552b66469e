package transport

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// rounds lets callers share a question whose answer must be newer than their call. For each
// key one request is in flight, and all who come meanwhile share the next one. With
// singleflight they would get the answer to the one in flight, which may be too old.
type rounds[K comparable, V any] struct {
	mu   sync.Mutex
	next map[K]*round[K, V] // has a key while its goroutine runs; nil if nobody waits for the next request
}

// round is one request. answer and err may be read once done is closed.
type round[K, V any] struct {
	ask     func(context.Context, K) (V, error) // of its first caller
	ctx     context.Context                     // ends when no caller waits any more
	cancel  context.CancelFunc
	callers int
	done    chan struct{}
	answer  V
	err     error
}

// share returns the result of a call of ask that begins after this call has. Callers must
// not change the answer.
func (rs *rounds[K, V]) share(ctx context.Context, c *Client, key K, ask func(context.Context, K) (V, error)) (none V, _ error) {
	r := rs.join(c, key, ask)
	if r == nil {
		return none, kgo.ErrClientClosed
	}
	select {
	case <-r.done:
		return r.answer, r.err
	case <-ctx.Done():
		rs.leave(key, r)
		return none, newContextError(ctx, nil)
	}
}

// join returns the next round, or nil if the client is closed.
func (rs *rounds[K, V]) join(c *Client, key K, ask func(context.Context, K) (V, error)) *round[K, V] {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r, running := rs.next[key]
	if !running && !c.spawn(func() { rs.run(key) }) {
		return nil
	}
	if r == nil {
		r = &round[K, V]{ask: ask, done: make(chan struct{})}
		// Close ends the request by closing its lane.
		r.ctx, r.cancel = context.WithCancel(context.Background()) //nolint:gosec // run or leave cancels it
		if rs.next == nil {
			rs.next = make(map[K]*round[K, V])
		}
		rs.next[key] = r
	}
	r.callers++
	return r
}

func (rs *rounds[K, V]) leave(key K, r *round[K, V]) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if r.callers--; r.callers > 0 {
		return
	}
	r.cancel()
	if rs.next[key] == r {
		rs.next[key] = nil
	}
}

func (rs *rounds[K, V]) run(key K) {
	for r := rs.take(key); r != nil; r = rs.take(key) {
		r.answer, r.err = r.ask(r.ctx, key)
		r.cancel()
		close(r.done)
	}
}

// take returns the next round, which nobody can join from now on, or nil if run is to return.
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
