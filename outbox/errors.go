package outbox

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ktxn/ktxn/txnsession"
)

// Errors to use with errors.Is.
var (
	// ErrInvalid means that an option, argument or record is invalid. The call had no effect.
	ErrInvalid = errors.New("invalid argument")
	// ErrRunning is returned by Run if another Run of the relay is in progress.
	ErrRunning = errors.New("the relay is already running")
	// ErrOtherName is returned by Run if the outbox has been relayed under another name. Relays with
	// different names would not fence each other. Use the name in the message. If that relay belongs to
	// another service, give yours its own [Table]. To rename a relay, stop all its instances and call
	// [Box.Reset].
	ErrOtherName = errors.New("the outbox belongs to a relay with another name")
	// ErrReceiptsLost is returned by Run if it cannot tell which rows were sent. Either the receipts' topic
	// was deleted or is on another cluster, or the database was restored to a time before the oldest
	// receipt. Check the brokers and the DSN. If both are right, [Box.Reset] lets it continue.
	ErrReceiptsLost = errors.New("receipts are missing, so some rows may have been sent already")
	// ErrVersion is returned by Run if the tables or receipts were written by a later release of ktxn, in a
	// format that this one must not use. Upgrade ktxn.
	ErrVersion = errors.New("the format needs a later release of ktxn")
	// ErrConfig is returned by Run if a setting of the receipts' topic or of the database connection could
	// lose or duplicate records. Change the setting that the message names. If the topic serves another
	// purpose, choose another name for the relay.
	ErrConfig = errors.New("unsafe configuration")
	// ErrFailedRows is the error of a [Status] while rows are set aside. See [Box.Failed]. Call
	// [Box.PutBack] or [Box.Discard] for the rows that it lists.
	ErrFailedRows = errors.New("rows have been set aside")
	// ErrNotFailed is returned by PutBack and Discard for an ID that is not that of a failed row. The call
	// still took effect for the other IDs.
	ErrNotFailed = errors.New("not a failed row")
)

// Error is the error type of this package.
type Error struct {
	// Op is what failed, such as "add" or "recover".
	Op string
	// Relay is the relay's name, or empty for a call of a [Box].
	Relay string
	// Err is the cause, such as the driver's error or one of this package's.
	Err error
}

// Error returns what failed and why.
func (e *Error) Error() string {
	where := ""
	if e.Relay != "" {
		where = fmt.Sprintf(" in relay %q", e.Relay)
	}
	// Joined errors stay on one line.
	return fmt.Sprintf("outbox: %s%s: %s", e.Op, where, strings.ReplaceAll(withoutAllowedCalls(e.Err), "\n", "; "))
}

// withoutAllowedCalls returns an error's text without the calls that a session allows, since the relay's
// user has no session.
func withoutAllowedCalls(err error) string {
	text := fmt.Sprint(err)
	for {
		e, ok := errors.AsType[*txnsession.Error](err)
		if !ok {
			return text
		}
		bare := *e
		bare.Allowed = nil
		text = strings.Replace(text, e.Error(), bare.Error(), 1)
		err = e.Err
	}
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// fail wraps the error of a call of a Box, unless it is nil.
func fail(op string, err error) error {
	if err == nil {
		return nil
	}
	return &Error{Op: op, Err: err}
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}

// RowError says which row cannot be sent. If Kafka rejects a row, the relay sets the row aside, and
// reports this error to [HookFailure] and in the log.
type RowError struct {
	// ID identifies the row, for [Box.PutBack] and [Box.Discard].
	ID    int64
	Topic string
	// Err is the cause, such as a *producer.TooLargeError.
	Err error
}

// Error returns the row and the cause.
func (e *RowError) Error() string {
	return fmt.Sprintf("row %d for topic %q: %v", e.ID, e.Topic, e.Err)
}

// Unwrap returns the cause.
func (e *RowError) Unwrap() error { return e.Err }
