package member

import (
	"errors"
	"fmt"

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

// DeadLetterError is the error of a dead letter that could not be written.
type DeadLetterError struct{ Err error }

func (e *DeadLetterError) Error() string { return "dead letter: " + e.Err.Error() }
func (e *DeadLetterError) Unwrap() error { return e.Err }
