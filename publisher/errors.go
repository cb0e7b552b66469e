package publisher

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/txnsession"
)

const opPublish = "publish"

// sessionErrors builds errors that satisfy txnsession's predicates.
var sessionErrors = door.PackageOf[*txnsession.Session]()

var (
	errClosed        error = &rewordedError{"the publisher is closed", txnsession.ErrClosed}
	errUninitialized error = &rewordedError{"the publisher is not initialized: call Initialize first", txnsession.ErrState}
)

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
