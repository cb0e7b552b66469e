package loop

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

func isAny(err error, targets ...error) bool {
	for _, t := range targets {
		if errors.Is(err, t) {
			return true
		}
	}
	return false
}

// IsPermanent reports whether no retry can succeed, whatever the records: somebody has to
// change rights, the configuration or the cluster.
func (m *Member[R]) IsPermanent(err error) bool {
	return IsMissingTopic(err) || (txnsession.IsFatal(err) || txnsession.IsFenced(err)) && !m.ReplaceSessions || isAny(err,
		shareconsumer.ErrTransactionalAcksUnsupported, shareconsumer.ErrClaimLogConfig, shareconsumer.ErrClaimLogLost, shareconsumer.ErrClosed, shareconsumer.ErrOtherCluster,
		kgo.ErrClientClosed, kerr.UnsupportedVersion, kerr.InvalidGroupID, kerr.FencedInstanceID, kerr.InvalidSessionTimeout, kerr.InconsistentGroupProtocol,
		kerr.InvalidTopicException,
		kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed,
		kerr.TransactionalIDAuthorizationFailed, kerr.SaslAuthenticationFailed, kerr.InvalidTransactionTimeout)
}

// OutputError is the error of a record that could not be written.
type OutputError struct {
	Topic string // "": unknown
	Err   error
}

func (e *OutputError) Error() string {
	if e.Topic == "" {
		return e.Err.Error()
	}
	return fmt.Sprintf("topic %q: %v", e.Topic, e.Err)
}
func (e *OutputError) Unwrap() error { return e.Err }

// IsMissingTopic reports whether a record could not be written because its topic does not
// exist. The same error of a Poll is temporary.
func IsMissingTopic(err error) bool {
	_, ok := errors.AsType[*OutputError](err)
	return ok && errors.Is(err, kerr.UnknownTopicOrPartition)
}

// IsUnwritable reports whether no broker accepts the record, for example because it is too
// large.
func IsUnwritable(err error) bool {
	return isAny(err, kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp)
}

// DeadLetterError is the error of a dead letter that could not be written.
type DeadLetterError struct{ Err error }

func (e *DeadLetterError) Error() string { return "dead letter: " + e.Err.Error() }
func (e *DeadLetterError) Unwrap() error { return e.Err }

// IsDeadLetter reports whether err is a DeadLetterError.
func IsDeadLetter(err error) bool {
	_, ok := errors.AsType[*DeadLetterError](err)
	return ok
}
