package txnloop

import "context"

// room is how much output a concurrent call may hold. It grows in steps that the scheduler grants.
// Tx.mu guards it.
type room struct {
	request func(bytes int64) <-chan struct{} // nil if the call needs no grants
	step    int64
	bytes   int64           // including a pending grant
	pending <-chan struct{} // nil unless a grant is pending
}

// minRoomStep keeps ordinary calls from ever requesting room.
const minRoomStep = 16 << 10

// newRoom gives all concurrent calls together a quarter of the buffer without a request.
func (c *config) newRoom(request func(int64) <-chan struct{}) room {
	step := max(minRoomStep, c.maxBufferedBytes/4/int64(c.concurrency))
	return room{request: request, step: step, bytes: step}
}

func (r *room) isShort(held int64) bool {
	return r.request != nil && (r.pending != nil || held > r.bytes)
}

// awaitRoom waits until the call may hold what it has produced, or a context is done.
func (t *Tx) awaitRoom(ctx context.Context) {
	t.mu.Lock()
	r := &t.room
	if r.pending == nil && t.heldBytes > r.bytes {
		more := t.heldBytes - r.bytes + r.step
		r.bytes, r.pending = r.bytes+more, r.request(more)
	}
	pending := r.pending
	t.mu.Unlock()
	if pending == nil {
		return
	}
	select {
	case <-pending:
		t.mu.Lock()
		defer t.mu.Unlock()
		if r.pending == pending {
			r.pending = nil
		}
	case <-ctx.Done():
	case <-t.ctx.Done():
	}
}
