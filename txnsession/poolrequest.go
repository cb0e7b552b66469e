package txnsession

import (
	"context"
	"math"
	"sync/atomic"
)

// A pool lends one session to many requests in turn. Without this file, the following could happen:
//
//  1. Request A starts a goroutine in Do, and then fails. Its transaction is aborted.
//  2. The pool lends the session to request B, which begins a transaction.
//  3. A's goroutine produces a record, and B commits it.
//
// So Do numbers its requests, and puts the number into the context of its function. The session rejects work whose
// context has the number of another request than the current one.

// requestID numbers the calls of Do that have used a session.
type requestID uint64

const noRequest requestID = 0

// requests tracks the calls of Do that use a session.
type requests struct {
	last    atomic.Uint64 // the latest requestID
	current atomic.Uint64 // the requestID of whoever has acquired the session, or noRequest

	beganAt atomic.Uint64 // when the current Do began, by pollClock; the maximum after Acquire
}

// requestKey is the context key for a requestID. It names the session, so that nested calls of Do each keep their own.
type requestKey struct{ s *Session }

var errRequestEnded error = &messageError{"the context is from a Pool.Do that has returned", []error{ErrState}}

// endedDoErrorLocked returns the error for a call whose context is from a Do that has returned. The error lists no
// allowed calls, since the session is no longer the caller's. s.mu is held.
func (s *Session) endedDoErrorLocked(op string) *Error {
	return &Error{Op: op, TransactionalID: s.id, State: s.state, Err: errRequestEnded, flags: isNeverSent | isClassified}
}

// requestOf returns the innermost Do of s that ctx comes from, or noRequest.
func (s *Session) requestOf(ctx context.Context) requestID {
	if s.requests == nil {
		return noRequest // saves the search through ctx for every record of a plain session
	}
	id, _ := ctx.Value(requestKey{s}).(requestID)
	return id
}

// beginRequest returns the context for a Do that has acquired s.
func (s *Session) beginRequest(ctx context.Context) context.Context {
	id := s.requests.last.Add(1)
	s.requests.current.Store(id)
	s.requests.beganAt.Store(pollClock.Load())
	return context.WithValue(ctx, requestKey{s}, requestID(id))
}

// continueRequest lets a caller of Acquire(ctx) use ctx, even if that comes from a Do that has returned. Unlike Do,
// Acquire gives its caller no other context.
func (s *Session) continueRequest(ctx context.Context) {
	s.requests.current.Store(uint64(s.requestOf(ctx)))
	s.requests.beganAt.Store(math.MaxUint64)
}

// endRequest makes s reject the context of the Do that has had it. The pool calls it when s is released.
func (s *Session) endRequest() { s.requests.current.Store(uint64(noRequest)) }

// isFromEndedDo reports whether ctx comes from a Do that no longer has s.
func (s *Session) isFromEndedDo(ctx context.Context) bool {
	id := s.requestOf(ctx)
	return id != noRequest && id != requestID(s.requests.current.Load())
}
