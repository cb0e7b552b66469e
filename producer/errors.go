package producer

import (
	"fmt"
	"strings"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// TooLargeError is the error for a record that is too large. It unwraps to
// kerr.MessageTooLarge, and the record's transaction has failed.
//
// Topic is the record's topic. Size is the size in bytes of a batch with only
// this record: before compression if the record exceeds a producer limit, in
// which case nothing was sent, and as sent if a broker rejected it. Limit is
// the exceeded limit, and Option is the kgo option that sets it:
// ProducerBatchMaxBytes, MaxBufferedBytes (which counts a record's key, value
// and headers), or the netclient's BrokerMaxWriteBytes. Both are unset if a
// broker rejected the record, because brokers do not report their limit.
type TooLargeError = writer.TooLargeError

// OptionError is returned by New and NewTransactional for an option that a
// session's producer cannot support. Remove the option.
type OptionError struct {
	Option string // its name in kgo, or "SessionOpts"
	Reason string
}

// Error returns the option's name and why it is rejected.
func (e *OptionError) Error() string {
	pkg := "kgo"
	if e.Option == sessionOptsName {
		pkg = "producer"
	}
	return fmt.Sprintf("%s.%s: %s", pkg, e.Option, e.Reason)
}

// callError is an error returned by a producer call. Its message names this
// package instead of txnsession.
type callError struct{ err *txnsession.Error }

func (e *callError) Error() string {
	return "producer: " + strings.TrimPrefix(e.err.Error(), "txnsession: ")
}

func (e *callError) Unwrap() error { return e.err }

// newError wraps err as the error of operation op. s may be nil.
func newError(op string, s *txnsession.Session, err error) error {
	e := &txnsession.Error{Op: op, Err: err}
	if s != nil {
		e.State = s.State()
		e.TransactionalID = s.TransactionalID()
	}
	return &callError{e}
}
