package heartbeat

import "errors"

var (
	// ErrStopped means that the loop was stopped by [Loop.Stop].
	ErrStopped = errors.New("heartbeat: stopped")

	// ErrDeadline means that the deadline passed without a successful beat.
	// [Loop.Err] then also wraps the error of the last beat that failed before the
	// deadline, if any. ErrDeadline is also the context.Cause of a beat's context
	// that expired at the deadline.
	ErrDeadline = errors.New("heartbeat: no beat succeeded before the deadline")
)

// ArgumentError reports an invalid argument to [Start]. No beat was called.
type ArgumentError struct {
	Argument string // the parameter of Start
	Problem  string // what is wrong with it
}

// Error returns the argument's name and what is wrong with it.
func (e *ArgumentError) Error() string {
	return "heartbeat: " + e.Argument + " " + e.Problem
}

type permanentError struct{ err error }

func (e *permanentError) Error() string { return e.err.Error() }
func (e *permanentError) Unwrap() error { return e.err }

// Permanent marks an error that retrying cannot fix, such as being fenced. If a
// beat returns it, wrapped or not, the loop stops and [Loop.Err] returns the
// beat's error, which unwraps to err. Permanent(nil) is nil, which counts as a
// success.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &permanentError{err}
}

func isPermanent(err error) bool {
	var p *permanentError
	return errors.As(err, &p)
}
