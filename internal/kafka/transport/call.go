package transport

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type targetKind uint8

const (
	targetAny targetKind = iota
	targetTxn
	targetTxnConfirmed
	targetGroup
	targetNode
)

// Target names the broker that a call goes to. The zero Target is AnyNode.
type Target struct {
	kind targetKind
	id   string
	node int32
}

// TxnCoordinator is the transaction coordinator of a transactional ID.
func TxnCoordinator(id string) Target { return Target{kind: targetTxn, id: id} }

// ConfirmedTxnCoordinator is like TxnCoordinator, but the coordinator is looked up before
// each attempt and must be confirmed by a different broker.
//
// This guards against a coordinator that freezes for a few seconds, is replaced, and wakes
// up. Until it learns of its successor, it responds from stale state.
func ConfirmedTxnCoordinator(id string) Target { return Target{kind: targetTxnConfirmed, id: id} }

// GroupCoordinator is the coordinator of a consumer or share group.
func GroupCoordinator(group string) Target { return Target{kind: targetGroup, id: group} }

// Node is the broker with the given ID. If the response calls for a new leader, the call
// fails with ClassRefresh, because only the caller knows which partition to look up.
func Node(id int32) Target { return Target{kind: targetNode, node: id} }

// AnyNode is any broker that responds.
func AnyNode() Target { return Target{} }

// isTxnCoordinator reports whether t.id is a transactional ID.
func (t Target) isTxnCoordinator() bool { return t.kind == targetTxn || t.kind == targetTxnConfirmed }

// keyvals returns the target's transactional ID or group as log fields.
func (t Target) keyvals() []any {
	switch t.kind {
	case targetTxn, targetTxnConfirmed:
		return []any{"transactional_id", t.id}
	case targetGroup:
		return []any{"group", t.id}
	}
	return nil
}

// Call describes a request that is retried until it gets a definitive response.
type Call struct {
	// Target is the destination. A coordinator is looked up again when a response indicates
	// that it has moved.
	Target Target
	// New returns a new request for each attempt: kgo may still read the
	// request of an earlier one.
	New func() kmsg.Request
	// Code extracts the error code (0 for success) and the broker's message, if any, from a
	// response. If there are several codes, it returns the most severe. If Code is nil,
	// every response is a success.
	Code func(kmsg.Response) (code int16, message string)
	// MaxVersion is the highest version that may be sent; 0 means no cap.
	MaxVersion int16
	// MinVersion is the lowest version that can represent the request. If the negotiated
	// version is lower, nothing is sent and the error is kerr.UnsupportedVersion.
	MinVersion int16
	// WriteOnce makes a write to a broken connection a failed attempt, so that BeforeRetry is
	// called. Otherwise kgo repeats that write on a new connection.
	WriteOnce bool
	// IsAbandoned, if set, reports whether the caller has stopped waiting although the context is not done.
	// A failed dial then no longer counts as a sign that the broker limits connections.
	IsAbandoned func() bool
	// SharedAs, if set, coalesces the attempts of calls with the same value and broker. Use
	// it only for identical, read-only requests. A shared response is always newer than the
	// attempt that receives it, and must not be modified.
	SharedAs string
	// NewShared, if set, lets calls with the same SharedAs differ in the transactional ID or group of their Target. It
	// returns the request for all of those IDs, so Code must find the call's own in the response. MaxVersion,
	// MinVersion and WriteOnce do not apply to that request.
	NewShared func(ids []string) kmsg.Request
	// Route, if set, is called before each attempt with the target's broker, and returns the broker that gets the
	// attempt. It may send requests that must reach the same broker first.
	Route func(ctx context.Context, node int32) int32
	// Before, if set, is called just before each attempt is sent. An error fails the call
	// with ClassFatal.
	Before func(context.Context) error
	// OnMayArrive, if set, is called when the connection of an attempt breaks after the write, so that the broker
	// may get the attempt after its retry. That can be after the call was canceled. As long as the connection holds,
	// a canceled attempt stays ahead of later requests on its lane.
	OnMayArrive func()
	// StopIf, if set, is called after each failed attempt that would be retried. If it
	// returns true, retries stop and the call returns the result passed to StopIf.
	StopIf func(Result) bool
	// BeforeRetry, if set, is called after the backoff, before each retry. If it returns false,
	// the call returns the result passed to BeforeRetry. It may do I/O using the call's context.
	BeforeRetry func(context.Context, Result) bool
}

// Result is the outcome of a call across all its attempts.
type Result struct {
	// Resp is the last response, or nil if there was none.
	Resp kmsg.Response
	// Version is the version of the last request sent, -1 if none was.
	Version int16
	// Node is the broker of the last attempt, -1 if it was any or none.
	Node int32
	// Code is the error code of the last response.
	Code int16
	// Err is nil on success. Otherwise it wraps a *kerr.Error, a network error, or
	// kgo.ErrClientClosed. If the call was canceled, it wraps both the context's cause and
	// the preceding error.
	Err error
	// Class classifies Err. If the call was canceled, it is ClassUnknown when NoResponse is
	// set and ClassRetriable otherwise. If UNKNOWN_SERVER_ERROR persisted for several
	// seconds, it is the result of ClassifyPersistent.
	Class Class
	// Sent is false only if no byte of any attempt left the process.
	Sent bool
	// NoResponse is true if an attempt that may have been sent got no response, or got an
	// error despite which it may have been applied. A later retriable error does not clear
	// it.
	NoResponse bool
	// LostAt is when the last such attempt was given up.
	LostAt time.Time
	// MayArrive is true if an attempt that may have been sent got no response at all, so that
	// the network may still deliver it. It implies NoResponse.
	MayArrive bool
	// Attempts counts the requests handed to a connection.
	Attempts int
}

// AddAttemptsOf makes r also report what another call for the same work may have sent.
func (r *Result) AddAttemptsOf(other Result) {
	r.Sent = r.Sent || other.Sent
	r.NoResponse = r.NoResponse || other.NoResponse
	r.MayArrive = r.MayArrive || other.MayArrive
}

// Text returns a nullable string of a response, or "" for null.
func Text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
