package member

import "sync/atomic"

// Tail lets the member take back the records that a running call has not reached. Only an application that takes a call's
// records one by one, and can leave the rest, uses it. A nil Tail is never closed.
type Tail struct {
	begun atomic.Int64 // how many records the call has begun, or closed
}

const closed = -1

// Begin reports whether the call may begin its record with index i. The calls of Begin must be in order, from 0.
func (t *Tail) Begin(i int) bool { return t == nil || t.begun.CompareAndSwap(int64(i), int64(i+1)) }

// close makes each further Begin fail, and returns how many have succeeded. It does nothing if none has.
func (t *Tail) close() (begun int, ok bool) {
	for {
		n := t.begun.Load()
		if n <= 0 {
			return 0, false
		}
		if t.begun.CompareAndSwap(n, closed) {
			return int(n), true
		}
	}
}
