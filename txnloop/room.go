package txnloop

import "context"

// room is how much output a concurrent call may hold. It grows in steps that the scheduler grants.
// Tx.mu guards it.
type room struct {
	// request returns a channel that is closed once the call may hold that many more bytes: see member.Call.RequestRoom.
	// It is nil if the call needs no grants.
	request func(bytes int64) <-chan struct{}
	step    int64           // the initial room, and what each request adds beyond the bytes that are needed
	bytes   int64           // how much the call may hold, including a pending grant
	pending <-chan struct{} // is closed when the last request is granted; nil once the call has seen that
}

// minRoomStep is the smallest step. It keeps ordinary calls from ever requesting room.
const minRoomStep = 16 << 10

// newRoom returns the room of one call. All concurrent calls together get a quarter of the buffer without a request.
func (c *config) newRoom(request func(int64) <-chan struct{}) room {
	step := max(minRoomStep, c.maxBufferedBytes/4/int64(c.concurrency))
	return room{request: request, step: step, bytes: step}
}

// isShort reports whether a call that holds that many bytes must wait for a grant.
func (r *room) isShort(held int64) bool {
	return r.request != nil && (r.pending != nil || held > r.bytes)
}

// awaitRoom waits until the call may hold what it has produced, or a context is done.
func (t *Tx) awaitRoom(ctx context.Context) {
	t.mu.Lock()
	r := &t.room
	if r.pending == nil && t.heldBytes > r.bytes {
		more := t.heldBytes - r.bytes + r.step
		r.bytes += more
		r.pending = r.request(more)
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
