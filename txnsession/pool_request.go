package txnsession

import (
	"context"
	"sync/atomic"
)

// A pool lends one session to many requests in turn. Without this file, the following could happen:
//
//  1. Request A starts a goroutine in Do, and then fails. Its transaction is aborted.
//  2. The pool lends the session to request B, which begins a transaction.
//  3. A's goroutine produces a record, and B commits it.
//
// A's context does not identify that record, because B may retry or audit A's work with A's context. If B's record
// were dropped, B would commit without it. But B calls producer.For itself, whereas the goroutine has A's result.
// So Do puts its request into the context of its function, and producer.For puts it into a handle. A record is
// rejected only if both have the same request, and that request has failed. B's transaction continues, or one leaked
// goroutine would fail every later request of the session.
//
// The session's own calls, such as SendOffsets, have no handle. They return their error to the caller, so they can
// reject a failed request's context without losing anything in silence.

// poolRequest is one call of Do.
type poolRequest struct {
	session   *Session
	parent    *poolRequest // the session's request in the context that was passed to Do, or nil
	hasFailed atomic.Bool  // Do has returned an error, or has panicked
}

// IsLate reports whether r has failed, and ctx comes from r. It takes no lock.
//
// A caller that passes r's context to Acquire continues r. It gets no other context, and may have kept the session's
// producer.
func (r *poolRequest) IsLate(ctx context.Context) bool {
	if !r.hasFailed.Load() || r.session.requestOf(ctx) != r {
		return false
	}
	loans := r.session.requests
	isContinued := loans.given.Load().descendsFrom(r) && loans.latest.Load() == nil
	return !isContinued
}

// descendsFrom reports whether r is ancestor, or has a context that is derived from ancestor's. r may be nil.
func (r *poolRequest) descendsFrom(ancestor *poolRequest) bool {
	for ; r != nil; r = r.parent {
		if r == ancestor {
			return true
		}
	}
	return false
}

// requests tracks the calls of Do that use a session.
type requests struct {
	latest atomic.Pointer[poolRequest] // the request that has borrowed the session last; nil if Acquire has
	given  atomic.Pointer[poolRequest] // the request in the context that was passed to the current Do or Acquire, or nil
}

// requestKey is the context key for a request. It names the session, so that nested calls of Do each keep their own.
type requestKey struct{ s *Session }

var errRequestFailed error = &messageError{"the context is from a Pool.Do that has failed; " +
	"use the context of the current Do or Acquire", []error{ErrState}}

// failedDoErrorLocked returns the error for a call whose context is from a Do that has failed. The error lists no
// allowed calls, since the session may no longer be the caller's. s.mu is held.
func (s *Session) failedDoErrorLocked(op string) *Error {
	return &Error{Op: op, TransactionalID: s.id, State: s.state, Err: errRequestFailed, flags: isNeverSent | isClassified}
}

// useForPool makes a new session a pool's.
func (s *Session) useForPool() {
	s.requests = new(requests)
	s.aborts = nil // an abort says nothing about a poll, since it may be that of an unrelated request
}

// isPooled reports whether s is a pool's. That never changes.
func (s *Session) isPooled() bool { return s.requests != nil }

// requestOf returns the innermost Do of s that ctx comes from, or nil.
func (s *Session) requestOf(ctx context.Context) *poolRequest {
	if !s.isPooled() {
		return nil
	}
	r, _ := ctx.Value(requestKey{s}).(*poolRequest)
	return r
}

// beginRequest records that Do(ctx) has borrowed s. It returns the context for Do's function, and its request.
func (s *Session) beginRequest(ctx context.Context) (context.Context, *poolRequest) {
	r := &poolRequest{session: s, parent: s.requestOf(ctx)}
	s.requests.latest.Store(r)
	s.requests.given.Store(r.parent)
	return context.WithValue(ctx, requestKey{s}, r), r
}

// beginLoan records that Acquire(ctx) has borrowed s.
func (s *Session) beginLoan(ctx context.Context) {
	s.requests.latest.Store(nil)
	s.requests.given.Store(s.requestOf(ctx))
}

// endLoan makes s reject the contexts of all failed requests again. The pool calls it when s is released.
func (s *Session) endLoan() { s.requests.given.Store(nil) }

// isFromFailedDo reports whether ctx comes from a Do of s that has failed, and was not passed to the current Do
// or Acquire.
func (s *Session) isFromFailedDo(ctx context.Context) bool {
	r := s.requestOf(ctx)
	if r == nil || !r.hasFailed.Load() {
		return false
	}
	return !s.requests.given.Load().descendsFrom(r)
}
