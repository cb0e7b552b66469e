package txnsession

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// Errors to use with errors.Is.
var (
	// ErrState is the cause if the session's state does not allow a call.
	// Nothing was sent. Error.Allowed lists the legal calls.
	ErrState = errors.New("the session's state does not allow this call")
	// ErrClosed is the cause if the session is closed, or if Close cut the
	// call short.
	ErrClosed = errors.New("the session is closed")
	// ErrEmptyID is returned for an empty transactional id. No id is
	// generated: one that changes at each start would never fence its
	// predecessor.
	ErrEmptyID = errors.New("the transactional id is empty")
	// ErrPartitionOwned is returned by Txn.Own if another participant
	// writes the partition in this transaction. Both would number their
	// batches from 0, and the broker would drop data as duplicates.
	ErrPartitionOwned = errors.New("another participant writes this partition in this transaction")
	// ErrTwoPhaseCommitUnsupported is returned if the cluster does not
	// support what KIP-939 needs. Nothing was sent that could abort a
	// transaction. Prepare and ResumePrepared work without it.
	ErrTwoPhaseCommitUnsupported = errors.New("the cluster does not support two-phase commit (KIP-939)")
	// ErrHeartbeatUnsupported is returned if the cluster has no
	// TxnHeartbeat (KIP-1309). Nothing was sent.
	ErrHeartbeatUnsupported = errors.New("the cluster does not support transaction heartbeats (KIP-1309)")
	// ErrTransactionVersion is returned if the cluster's finalized
	// transaction.version is too low for the call to be safe. Nothing was
	// sent.
	ErrTransactionVersion = errors.New("the cluster's finalized transaction.version is too low")
	// ErrOutcomeLost is returned if the coordinator has forgotten the
	// transactional id and nothing else shows how the transaction ended. Do
	// not retry: the outcome can no longer be found out.
	ErrOutcomeLost = errors.New("the coordinator has forgotten the transactional id: the outcome is lost")
)

// flags are what an Error knows beyond its fields.
type flags uint8

const (
	isNotCommitted flags = 1 << iota
	isUnknown
	isAbortable
	isFatal
	isFenced
	isNeverSent
	isJudged // by this package: what is not set is not so
)

// Error is the error type of this package and of producers: each of their errors
// is an *Error or wraps one. heartbeat, shareconsumer and sharesink have their
// own error types, and netclient returns plain errors.
type Error struct {
	// Op is the call that failed, such as "commit".
	Op string
	// TransactionalID is the session's; empty if the call has none.
	TransactionalID string
	// State is the session's state after the call.
	State State
	// Allowed lists the calls that are legal in that state.
	Allowed []string
	// MaybeSent reports whether a request may have reached a broker but got
	// no answer, so that it may have taken effect.
	MaybeSent bool
	// Err is the cause: a *kerr.Error, the context's error, a kgo or
	// network error, or one of this package's errors.
	Err error

	flags flags
}

// Error returns what the error means for the caller, why it happened, and which
// calls are legal next.
func (e *Error) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "txnsession: %s: ", e.Op)
	if m := e.meaning(); m != "" {
		b.WriteString(m + ": ")
	}
	cause := strings.ReplaceAll(causeText(e.Err), "\n", "; ") // also errors joined further in
	if len(e.Allowed) == 0 {                                  // it is no session's
		return b.String() + cause
	}
	b.WriteString(strings.TrimSuffix(cause, ".")) // texts of kerr end with one
	if e.Err == ErrClosed {                       //nolint:errorlint // the very text
		b.WriteString("; it takes ")
	} else {
		fmt.Fprintf(&b, "; the session is %s and takes ", e.State)
	}
	return b.String() + strings.Join(e.Allowed, ", ")
}

// meaning says what is certain about the transaction, and names its id.
func (e *Error) meaning() string {
	f := e.known()
	id := e.TransactionalID
	if id != strings.Trim(strconv.Quote(id), `"`) || strings.Contains(id, " ") {
		id = strconv.Quote(id)
	}
	of := ""
	if id != "" {
		of = " of " + id
	}
	switch {
	case f&isFenced != 0 && id == "":
		return "another session has taken over the transactional id"
	case f&isFenced != 0:
		return "another session has taken over " + id
	case f&isUnknown != 0 && f&isNotCommitted != 0:
		return "the transaction" + of + " is not committed, but may still be open"
	case f&isUnknown != 0:
		return "it is not known whether the transaction" + of + " is committed"
	case f&isNotCommitted != 0 && f&isFatal != 0:
		return "the transaction" + of + " is not committed, and the session cannot go on"
	case f&isNotCommitted != 0:
		return "the transaction" + of + " is not committed"
	case f&isAbortable != 0:
		return "the transaction" + of + " can only be aborted"
	case f&isFatal != 0:
		return "the session" + of + " cannot go on"
	}
	return id
}

// causeText is the text of a cause. That of another Error is told without what stands
// around it, since the outer one says that anew, and joined errors stay on one line.
func causeText(err error) string {
	switch e := err.(type) { //nolint:errorlint // the outermost alone
	case nil:
		return "no cause is known"
	case *Error:
		return e.Op + ": " + causeText(e.Err)
	case interface{ Unwrap() []error }:
		var texts []string
		for _, err := range e.Unwrap() {
			texts = append(texts, causeText(err))
		}
		if joined := errors.Join(e.Unwrap()...); joined == nil || joined.Error() != err.Error() {
			break // it has a text of its own
		}
		return strings.Join(texts, "; ")
	}
	return err.Error()
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// worded is an error with a text of its own, which does not repeat those of the errors
// that errors.Is finds in it.
type worded struct {
	text string
	errs []error
}

func (e *worded) Error() string   { return e.text }
func (e *worded) Unwrap() []error { return e.errs }

// known returns the flags; those of an error that another package built are
// read from the broker's code that it carries, else from the state.
func (e *Error) known() flags {
	if e.flags != 0 {
		return e.flags
	}
	if ke, ok := errors.AsType[*kerr.Error](e.Err); ok {
		switch transport.Classify(int16(kmsg.Produce), ke.Code) {
		case transport.ClassFenced:
			return isFenced | isFatal
		case transport.ClassFatal:
			return isFatal
		case transport.ClassAbortable:
			if e.State != StateFatalError {
				return isAbortable
			}
			// The session has asked what a refused epoch means.
			return isFatal | flagIf(ke.Code == kerr.InvalidProducerEpoch.Code, isFenced)
		}
	}
	switch e.State {
	case StateAbortableError:
		return isAbortable
	case StateFatalError:
		return isFatal
	}
	return 0
}

func flagsOf(err error) flags {
	if e, ok := errors.AsType[*Error](err); ok && e != nil {
		return e.known()
	}
	return 0
}

// IsNotCommitted reports whether err means that the transaction is certainly
// not committed and that no later call can commit it. It is false for nil.
func IsNotCommitted(err error) bool { return flagsOf(err)&isNotCommitted != 0 }

// IsOutcomeUnknown reports whether err leaves open how the transaction ended: a
// commit or abort was sent, and no answer decides. The session stays in
// StateCommitting or StateAborting. Make the same call again, or call Outcome.
func IsOutcomeUnknown(err error) bool { return flagsOf(err)&isUnknown != 0 }

// IsAbortable reports whether the session can go on after Abort, then Begin.
func IsAbortable(err error) bool { return flagsOf(err)&isAbortable != 0 }

// IsFatal reports whether the session is no longer usable: create a new one.
func IsFatal(err error) bool { return flagsOf(err)&isFatal != 0 }

// IsFenced reports whether another owner has taken over the transactional id.
// A writer stops quietly: the other owner does the work. After the commit of a
// [Committer] or a resumed session, [IsNotCommitted] says whether the data is
// missing.
func IsFenced(err error) bool { return flagsOf(err)&isFenced != 0 }

// NeverSent reports whether no byte of the call's request left this process, so
// that the call had no effect. The other predicates and Error.Allowed tell
// whether to call again.
func NeverSent(err error) bool { return flagsOf(err)&isNeverSent != 0 }

// errorLocked builds the error of op from the present state; s.mu is held.
func (s *Session) errorLocked(op string, f flags, maybeSent bool, err error) *Error {
	calls := statemachine.Allowed(statemachine.State(s.state), s.kindLocked())
	names := make([]string, len(calls))
	for i, c := range calls {
		names[i] = c.String()
	}
	return &Error{Op: op, TransactionalID: s.id, State: s.state, Allowed: names, MaybeSent: maybeSent, Err: err, flags: f | isJudged}
}

// kindLocked is the session's kind with what its transaction adds to that; s.mu is
// held.
func (s *Session) kindLocked() statemachine.Kind {
	kind, t := s.kind, s.txn
	if t == nil {
		return kind
	}
	kind.OffsetsInDoubt, kind.AcksInDoubt = len(t.offsets) > 0, len(t.shareAcks) > 0
	kind.GateClosed, kind.AcksStaged, kind.Open = t.stage > stageWorking, t.staged, t.stage != stageEnded
	kind.WasPrepared = t.prepared
	if s.state == StateClosed { // by Close, it knows no end
		kind.WasPrepared = kind.Resumed && t.stage == stageEnded && t.verdict != Unknown
	}
	return kind
}

// moveLocked applies e because of err and returns the error that tells it: the
// cause that the session keeps names the state after it. s.mu is held.
func (s *Session) moveLocked(e statemachine.Event, op string, f flags, maybeSent bool, err error) *Error {
	cause := s.errorLocked(op, f, maybeSent, err)
	s.setState(e, cause)
	now := s.errorLocked(op, f, maybeSent, err)
	cause.State, cause.Allowed = now.State, now.Allowed
	return now
}

// stateErrorLocked is the error of a call that the state does not allow. It
// carries the cause of an error state, so that a fenced session answers every
// call with the same reason. s.mu is held.
func (s *Session) stateErrorLocked(op string) *Error {
	if s.state == StateClosed {
		if flagsOf(s.err)&isUnknown != 0 { // Close has not resolved it
			cause := plainCause(op, s.err)
			return s.errorLocked(op, isUnknown|isNeverSent, false, &worded{cause.Error(), []error{ErrClosed, cause}})
		}
		return s.errorLocked(op, isNeverSent, false, ErrClosed)
	}
	if s.err == nil {
		return s.errorLocked(op, isNeverSent, false, ErrState)
	}
	e := s.causeErrorLocked(op)
	e.Err = &worded{e.Err.Error(), []error{ErrState, e.Err}}
	return e
}

// causeErrorLocked is the error of a call that found the session in an error
// state, or an end unresolved: it tells that, and sent nothing. s.mu is held.
func (s *Session) causeErrorLocked(op string) *Error {
	f := flagsOf(s.err) &^ isNeverSent
	switch s.state {
	case StateAbortableError:
		f = f&^isUnknown | isAbortable | isNotCommitted
	case StateFatalError: // an outcome that was unknown stays so
		f |= isFatal
	case StateCommitting, StateAborting:
		f = isUnknown
	}
	return s.errorLocked(op, f|isNeverSent, false, plainCause(op, s.err))
}

// plainCause returns what went wrong without what an Error says around it: the
// error of op that wraps it says that anew. It names the call that failed if that
// was another one.
func plainCause(op string, err error) error {
	e, ok := err.(*Error) //nolint:errorlint // the outermost alone
	if !ok {
		return &worded{causeText(err), []error{err}}
	}
	cause := plainCause(e.Op, e.Err)
	if e.Op == op {
		return cause
	}
	return &worded{e.Op + ": " + cause.Error(), []error{cause}}
}
