package transport

import (
	"context"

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

// TxnCoordinator is the transaction coordinator of a transactional id.
func TxnCoordinator(id string) Target { return Target{kind: targetTxn, id: id} }

// ConfirmedTxnCoordinator is TxnCoordinator, looked up anew before each attempt, and named by
// another broker than the coordinator itself.
//
// It prevents this: the coordinator is frozen for some seconds, the cluster replaces it, and it
// wakes up. Until it hears of its successor, it answers from its old state.
func ConfirmedTxnCoordinator(id string) Target { return Target{kind: targetTxnConfirmed, id: id} }

// GroupCoordinator is the coordinator of a consumer or share group.
func GroupCoordinator(group string) Target { return Target{kind: targetGroup, id: group} }

// Node is the broker with this id. If its answer asks for another leader, the call ends with
// ClassRefresh, because only the caller knows which partition it is about.
func Node(id int32) Target { return Target{kind: targetNode, node: id} }

// AnyNode is whichever broker answers.
func AnyNode() Target { return Target{} }

// keyvals returns the id or group of the target for a log line.
func (t Target) keyvals() []any {
	switch t.kind {
	case targetTxn, targetTxnConfirmed:
		return []any{"transactional_id", t.id}
	case targetGroup:
		return []any{"group", t.id}
	}
	return nil
}

// Call is a request that is repeated until it is decided.
type Call struct {
	// Target is where the request goes. A coordinator is looked up again
	// when an answer asks for it.
	Target Target
	// New returns a new request for each attempt: kgo may still read the
	// request of an earlier one.
	New func() kmsg.Request
	// Code returns the error code of an answer, 0 for success, and the broker's
	// message, if any. If an answer has many codes, the worst decides. If Code
	// is nil, every answer is a success.
	Code func(kmsg.Response) (code int16, message string)
	// MaxVersion is the highest version that may be sent; 0 means no cap.
	MaxVersion int16
	// MinVersion is the lowest version that carries what the request says.
	// If broker and client agree only on a lower one, nothing is sent and the
	// error is kerr.UnsupportedVersion.
	MinVersion int16
	// SharedAs, if set, lets calls with the same value share their attempts at a broker.
	// It is for equal, read-only requests. Each answer is newer than the attempt that
	// gets it, and must not be changed.
	SharedAs string
	// Before, if set, is called right before each attempt is sent. An error ends
	// the call with ClassFatal.
	Before func(context.Context) error
	// Give, if set, is called after each failed attempt that would be repeated. If
	// it returns true, the call ends with the result that Give was passed.
	Give func(Result) bool
	// Again, if set, is called after the wait before each further attempt. If it
	// returns false, the call ends with the result that Again was passed. It may
	// do I/O with the context of the call.
	Again func(context.Context, Result) bool
}

// Result is how a call ended, over all its attempts.
type Result struct {
	// Resp is the last answer; nil if there was none.
	Resp kmsg.Response
	// Version is the version of the last request sent, -1 if none was.
	Version int16
	// Node is the broker of the last attempt, -1 if it was any or none.
	Node int32
	// Code is the code of the last answer.
	Code int16
	// Err is nil on success. It wraps a *kerr.Error, a network error, or
	// kgo.ErrClientClosed; when a context ended the call it wraps both the
	// context's cause and the last error before that.
	Err error
	// Class is the class of Err. When a context ended the call it is
	// ClassUnknown if NoResponse, else ClassRetriable. A request that a broker
	// answers with UNKNOWN_SERVER_ERROR for some seconds has the class of
	// ClassifyLasting.
	Class Class
	// Sent is false only if no byte of any attempt left the process.
	Sent bool
	// NoResponse is true if an attempt that may have been sent got no answer,
	// or one after which it may still have been applied. A later retriable
	// answer does not clear it.
	NoResponse bool
	// Attempts counts the requests handed to a connection.
	Attempts int
}
