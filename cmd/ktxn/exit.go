package main

import "fmt"

// The exit codes. Scripts rely on them.
const (
	exitOK          = 0
	exitFailed      = 1 // the command, or some of its work, has failed
	exitUsage       = 2 // bad flags, arguments, settings or input; nothing was changed
	exitUnreachable = 3 // no broker responds or accepts the credentials
	exitFound       = 4 // a diagnosis has found a problem
	exitUnknown     = 5 // an outcome is not known
)

// exitError is an error with an exit code other than exitFailed.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string { return e.err.Error() }
func (e *exitError) Unwrap() error { return e.err }

func exitf(code int, format string, args ...any) error {
	return &exitError{code, fmt.Errorf(format, args...)}
}

// remedyError is an error whose message leads up to a command, which is printed on a line of its own.
type remedyError struct {
	err     error
	command string
}

func (e *remedyError) Error() string { return e.err.Error() }
func (e *remedyError) Unwrap() error { return e.err }
