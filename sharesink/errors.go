package sharesink

import (
	"errors"
	"fmt"
	"strings"
)

// Errors to use with errors.Is.
var (
	// ErrRunning is returned by Run if another Run of the worker is in
	// progress.
	ErrRunning = errors.New("the worker is already running")
	// ErrStuck is the cause if a task's method, or the function that
	// creates tasks, did not return after its context was canceled. Its
	// records are released and its goroutine is left behind. Stop is not
	// called.
	ErrStuck = errors.New("the task did not return after its context was canceled")
)

// Error is the error of one task of a worker.
type Error struct {
	// Worker is the worker's name, and Task the number of the task, from 0.
	Worker string
	Task   int
	// Op is what failed: "start", "put", "flush" or "stop" of the task, or
	// one of the worker's own operations, which include "poll", "produce",
	// "commit", "renew", "dead letter", "give up" and "last delivery".
	Op string
	// Err is the cause: the task's own error, or one from shareconsumer,
	// txnsession, kgo or this package.
	Err error
}

// Error returns what failed and why.
func (e *Error) Error() string {
	// Joined errors stay on one line.
	return fmt.Sprintf("sharesink: worker %q, task %d: %s: %s", e.Worker, e.Task, e.Op, strings.ReplaceAll(fmt.Sprint(e.Err), "\n", "; "))
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// ConfigError is a mistake in a configuration. ParseConfig and New return all
// that they find, joined. Correct the setting that Key names.
type ConfigError struct {
	// Key is the key given to ParseConfig, or the field of Config.
	Key string
	// Reason says what is wrong with it.
	Reason string
}

// Error returns the key and what is wrong with it.
func (e *ConfigError) Error() string { return "sharesink: " + e.Key + ": " + e.Reason }

// PanicError is a panic in a task's method. It is a fatal error. A method that exits its goroutine
// causes a PanicError too. The batch is handled as after any other fatal error.
type PanicError struct {
	// Value is what the method panicked with, or nil if it ended its
	// goroutine.
	Value any
	// Stack is the stack of the panic.
	Stack []byte
}

// Error returns the value; the worker logs the stack.
func (e *PanicError) Error() string {
	if e.Value == nil {
		return "the task ended its goroutine (runtime.Goexit)"
	}
	return fmt.Sprintf("the task panicked: %v", e.Value)
}

// Unwrap returns the value if it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// stackOf returns the stack of the panic that err wraps, or nil.
func stackOf(err error) []byte {
	if p, ok := errors.AsType[*PanicError](err); ok {
		return p.Stack
	}
	return nil
}
