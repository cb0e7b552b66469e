package publisher

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	opPublish = "publish"
	opStopped = "stopped"
)

// ErrRejected matches the error of a call whose own records can never be accepted as they are, so
// that a retry cannot help. That is so if a record is nil, has no topic or an illegal name for
// one, is too large, or is invalid for its topic, as without a key in a compacted topic. Such an
// error is also [txnsession.IsNotCommitted]. An HTTP service responds to it with a 4xx status.
//
// A timestamp that a broker rejects matches too, even if the publisher has set it. So check the
// host's clock if all calls are rejected.
//
// A missing topic, partition or ACL does not match, because an operator can add it.
var ErrRejected = errors.New("the records can never be accepted as they are")

// rejectedError makes an error match ErrRejected. Its message already says what is wrong.
type rejectedError struct{ error }

func (e rejectedError) Unwrap() error      { return e.error }
func (rejectedError) Is(target error) bool { return target == ErrRejected }

// blamelessError matches everything that err matches, except ErrRejected. It has no Unwrap, which errors.Is would follow.
type blamelessError struct{ err error }

func (e blamelessError) Error() string { return e.err.Error() }
func (e blamelessError) Is(target error) bool {
	return target != ErrRejected && errors.Is(e.err, target)
}
func (e blamelessError) As(target any) bool { return errors.As(e.err, target) }

// withoutOthersRejection keeps err from matching ErrRejected through the cause of its context. In an errgroup, that cause
// can be the error of another, rejected call.
func withoutOthersRejection(err error) error {
	_, isOwn := err.(rejectedError) //nolint:errorlint // only the outermost error is this call's verdict
	if !isOwn && errors.Is(err, ErrRejected) {
		return blamelessError{err}
	}
	return err
}

// markIfRejected makes err, the error of a call that has failed alone, match ErrRejected if its records are at fault.
func markIfRejected(err error) error {
	if transport.IsUnwritable(err) || errors.Is(err, kerr.InvalidTopicException) {
		return rejectedError{err}
	}
	return err
}

// sessionErrors builds errors that satisfy txnsession's predicates.
var sessionErrors = door.PackageOf[*txnsession.Session]()

var (
	errClosed        error = &rewordedError{"the publisher is closed", txnsession.ErrClosed}
	errUninitialized error = &rewordedError{"the publisher is not initialized: call Initialize first", txnsession.ErrState}
)

// errPanicked is what the hooks are passed for a call that panics.
var errPanicked = errors.New("the partitioner or a hook has panicked")

// errStartOver is the result of a call that has neither failed nor joined a transaction that can be committed.
// Publish never returns it.
var errStartOver = errors.New("the call starts over")

// rewordedError wraps an error whose own message speaks of a session.
type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }

// ownError returns err with a message that names this package.
func ownError(err *txnsession.Error) error {
	return &rewordedError{"publisher: " + strings.TrimPrefix(err.Error(), "txnsession: "), err}
}

// withoutSessionAdvice removes the state and the allowed calls, which the publisher's caller cannot use, from the error
// of a session or the joined errors of several.
func withoutSessionAdvice(err error) error {
	switch e := err.(type) { //nolint:errorlint // only the outermost error has them in its message
	case *txnsession.Error:
		plain := *e
		plain.Allowed = nil
		return &plain
	case interface{ Unwrap() []error }:
		isJoined := errors.Join(e.Unwrap()...).Error() == err.Error() // otherwise it has a message of its own
		if !isJoined {
			return err
		}
		var plain []error
		for _, joined := range e.Unwrap() {
			plain = append(plain, withoutSessionAdvice(joined))
		}
		return errors.Join(plain...)
	}
	return err
}

// mayBeCommitted reports whether a transaction that has ended with err is or may yet be committed.
func mayBeCommitted(err error) bool {
	return txnsession.IsOutcomeUnknown(err) && !txnsession.IsNotCommitted(err)
}

// contextError returns an error that matches both ctx.Err() and the cause of ctx, which is done.
func contextError(ctx context.Context) error {
	cause := context.Cause(ctx)
	if errors.Is(cause, ctx.Err()) {
		return cause
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}

// panicError carries the panic of a partitioner or hook from an attempt's goroutine to the caller's.
type panicError struct {
	value any // as recover returns it
	stack []byte
}

func (e *panicError) Error() string { return fmt.Sprint("panic: ", e.value) }
