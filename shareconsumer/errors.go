package shareconsumer

import (
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// Errors to use with errors.Is.
var (
	// ErrClosed means that the consumer is closed or Close interrupted the call. Unacknowledged records
	// are redelivered, up to the group's delivery limit.
	ErrClosed = errors.New("the share consumer is closed")
	// ErrNotHeld is the result of acknowledging or renewing a record that the
	// consumer does not hold: its lock is known to be lost, it was already
	// acknowledged, or it belongs to a transaction. The attempt had no effect:
	// nothing was sent, or the broker no longer has the share session. If AcknowledgeTransactionally fails
	// with this error, abort, and call [Batch.Rewind] for the other records.
	ErrNotHeld = errors.New("the consumer does not hold the record")
	// ErrRenewUnsupported is returned by Renew if the broker cannot renew
	// locks (Kafka before 4.2). Nothing was sent.
	ErrRenewUnsupported = fmt.Errorf("the broker does not support the renewal of acquisition locks (KIP-1222), which needs Kafka 4.2 or later: %w", kerr.UnsupportedVersion)
)

// errRenewForbidden is the result of a renewal that the group's settings forbid. The record
// is still held.
var errRenewForbidden = errors.New("the group's settings forbid renewals (share.renew.acknowledge.enable); the lock deadline is unchanged")

// errSessionLost is the result of an acknowledgement for a leader that has dropped the share
// session and its locks.
var errSessionLost = fmt.Errorf("%w: the share session with the partition's leader is lost", ErrNotHeld)

// errStaged is the result of a mark for a record that is acknowledged in an open transaction.
var errStaged = fmt.Errorf("%w: it belongs to a transaction", ErrNotHeld)

// errRedelivered is the result of a mark that was still unsent when the record was
// redelivered to this member.
var errRedelivered = fmt.Errorf("%w: its lock expired and it was redelivered", ErrNotHeld)

// CorruptRecordsError is wrapped by a [PartitionError] if acquired records
// cannot be read, for example because their batch has a bad checksum or is
// incomplete. The records are rejected so that they are not redelivered; use
// the offsets to locate them. It matches kerr.CorruptMessage with errors.Is.
type CorruptRecordsError struct {
	// First and Last are the inclusive range of offsets.
	First, Last int64
	// Err is the decoding error.
	Err error
}

// Error returns the offsets and the cause.
func (e *CorruptRecordsError) Error() string {
	return fmt.Sprintf("offsets %d to %d cannot be read and are rejected: %v", e.First, e.Last, e.Err)
}

// Unwrap returns kerr.CorruptMessage and the cause.
func (e *CorruptRecordsError) Unwrap() []error { return []error{kerr.CorruptMessage, e.Err} }

// Error is the error type of a consumer's calls.
type Error struct {
	// Op is the call that failed, such as "poll".
	Op string
	// Group is the share group.
	Group string
	// Err is the cause: a *kerr.Error, the context's error, a kgo or
	// network error, or one of this package's errors.
	Err error
}

// Error returns what failed and why.
func (e *Error) Error() string {
	in := ""
	if e.Group != "" {
		in = fmt.Sprintf(" in group %q", e.Group)
	}
	// Joined errors stay on one line.
	return "shareconsumer: " + e.Op + in + ": " + strings.ReplaceAll(fmt.Sprint(e.Err), "\n", "; ")
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// fail wraps the error of a call in an [Error], and names the group's ACL if that is missing.
func (pr *protocol) fail(op string, err error) error {
	return &Error{Op: op, Group: pr.group, Err: transport.DeniedGroup(err, kmsg.ACLOperationRead, pr.group)}
}

// rejectionOf returns the error for a claim whose transaction may not commit.
func rejectionOf(v claimlog.Validation) error {
	if v.Outdated {
		return errOutdated
	}
	for p, done := range v.Done {
		return fmt.Errorf("%w: offset %d of partition %d, and possibly others", ErrDuplicate, done[0].First, p.Index)
	}
	// Log.Validate waits until no other reason is left.
	return errors.New("the claim could not be validated; call Abort and retry")
}
