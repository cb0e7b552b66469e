package member

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// IsAny reports whether err matches one of the targets.
func IsAny(err error, targets ...error) bool {
	for _, t := range targets {
		if errors.Is(err, t) {
			return true
		}
	}
	return false
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// Permanent marks an error for [IsPermanent].
func Permanent(err error) error { return permanentError{err} }

// IsPermanent reports whether no retry can succeed, whatever the records: somebody has to change
// ACLs, the configuration or the cluster.
func IsPermanent(err error) bool {
	_, isMarked := errors.AsType[permanentError](err)
	return isMarked || IsMissingTopic(err) || IsAny(err,
		kgo.ErrClientClosed, kerr.UnsupportedVersion, kerr.InvalidGroupID, kerr.InvalidTopicException, kerr.InvalidTransactionTimeout,
		kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed,
		kerr.TransactionalIDAuthorizationFailed, kerr.SaslAuthenticationFailed)
}

// OutputError is the error of a record that could not be written.
type OutputError struct {
	Topic string // empty if unknown
	Err   error
}

func (e *OutputError) Error() string {
	if e.Topic == "" {
		return e.Err.Error()
	}
	return fmt.Sprintf("topic %q: %v", e.Topic, e.Err)
}

func (e *OutputError) Unwrap() error { return e.Err }

// IsMissingTopic reports whether a record could not be written because its topic does not exist.
// For a Poll, the same error code is temporary.
func IsMissingTopic(err error) bool {
	_, ok := errors.AsType[*OutputError](err)
	return ok && errors.Is(err, kerr.UnknownTopicOrPartition)
}

// IsTopicFault reports whether a write has failed because its topic is missing, has an invalid name or
// lacks an ACL.
func IsTopicFault(err error) bool {
	return IsAny(err, kerr.UnknownTopicOrPartition, kerr.InvalidTopicException, kerr.TopicAuthorizationFailed)
}

// IsUnwritable reports whether no broker accepts the record, for example because it is too large.
func IsUnwritable(err error) bool {
	return IsAny(err, kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp)
}

// DeadLetterError is the error of a dead letter that could not be written.
type DeadLetterError struct{ Err error }

func (e *DeadLetterError) Error() string { return "dead letter: " + e.Err.Error() }
func (e *DeadLetterError) Unwrap() error { return e.Err }

var errUnmatched = errors.New("matches no error")

// Usable returns an error of user code, or a replacement if printing or unwrapping it panics. That
// is usually a nil pointer returned as a non-nil error, and would crash a goroutine of the member.
func Usable(err error) (usable error) {
	if err == nil {
		return nil
	}
	defer func() {
		if v := recover(); v != nil {
			usable = fmt.Errorf("the methods of an error of type %T panic, probably because it is or wraps a nil pointer: %v", err, v)
		}
	}()
	_ = errors.Is(err, errUnmatched)
	_ = err.Error()
	return err
}

// Go runs user code in a new goroutine, and then calls done there with its error or with that of
// its panic.
func Go(fn func() error, panicked func(value any, stack []byte) error, done func(error)) {
	go protect(fn, panicked, done)
}

func protect(fn func() error, panicked func(value any, stack []byte) error, done func(error)) {
	var err error
	returned := false
	defer func() { // also runs after runtime.Goexit
		if !returned {
			err = panicked(recover(), debug.Stack())
		}
		done(Usable(err))
	}()
	err = fn()
	returned = true
}
