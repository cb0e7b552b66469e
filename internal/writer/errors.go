package writer

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/txnsession"
)

// TooLargeError is the error of a record that does not fit into a batch.
type TooLargeError struct {
	Topic string
	// Size is the length in bytes of a batch with only this record: before
	// compression if a limit of ours was exceeded, and as sent if the broker's.
	Size int32
	// Limit is the limit that was exceeded. It is 0 if it is the broker's, which
	// does not say what it is.
	Limit int32
	// Option is the option of kgo that sets the limit: ProducerBatchMaxBytes,
	// MaxBufferedBytes, or the netclient's BrokerMaxWriteBytes. It is empty if
	// the limit is the broker's.
	Option string
}

const (
	optBatchMaxBytes    = "ProducerBatchMaxBytes"
	optMaxBufferedBytes = "MaxBufferedBytes"
	optMaxWriteBytes    = "BrokerMaxWriteBytes"
)

// Error says how large the record is, and which limit it exceeds.
func (e *TooLargeError) Error() string {
	if e.Option == "" {
		return fmt.Sprintf("a record of %d bytes as sent is too large for topic %q: a broker refuses it by the topic's max.message.bytes or a limit of its own", e.Size, e.Topic)
	}
	of := ""
	if e.Option == optMaxWriteBytes {
		of = " of the netclient"
	}
	return fmt.Sprintf("a record of %d bytes before compression is too large for topic %q: kgo.%s%s allows %d", e.Size, e.Topic, e.Option, of, e.Limit)
}

// Unwrap returns kerr.MessageTooLarge.
func (e *TooLargeError) Unwrap() error { return kerr.MessageTooLarge }

// tooLarge returns the error of a record that makes a batch of size bytes.
func (w *Writer) tooLarge(t *topic, size int) error {
	e := &TooLargeError{Topic: t.name, Size: toInt32(size), Limit: toInt32(t.maxBytes), Option: optBatchMaxBytes}
	if t.maxBytes < int(w.opts.BatchMaxBytes(t.name)) {
		e.Option = optMaxWriteBytes
	}
	return e
}

func toInt32(n int) int32 { return int32(min(n, 1<<31-1)) }

// ErrNoTopic is the error of a record without a topic.
var ErrNoTopic = errors.New("the record has no topic and the producer has no kgo.DefaultProduceTopic")

// noPartitionError is the error of a record for a partition that the topic does not have.
type noPartitionError struct{ index, partitions int }

func (e *noPartitionError) Error() string {
	return fmt.Sprintf("the partitioner returned %d, which is not one of %d partitions", e.index, e.partitions)
}

func (e *noPartitionError) Unwrap() error { return kerr.UnknownTopicOrPartition }

// droppedError is the error of a record that failed because of another one.
type droppedError struct {
	text  string
	cause error
}

func (e *droppedError) Error() string { return e.text + e.cause.Error() }
func (e *droppedError) Unwrap() error { return e.cause }

// Dropped reports whether a record has failed because of another one.
func Dropped(err error) bool {
	_, ok := errors.AsType[*droppedError](err)
	return ok
}

// rewordedError is err with a text that fits a record: txnsession.ErrClosed says that
// the session is closed, where only the producer is.
type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }

// closedBefore returns the error of records whose producer was closed before they were
// sent or accepted.
func closedBefore(event string) error {
	return &rewordedError{"the producer was closed before its records were " + event, txnsession.ErrClosed}
}

// shortSessionError returns a session's error with a text of only the call and the cause.
// The error of the record, which wraps it, says the rest: the session's state, and what
// became of the transaction.
func shortSessionError(err error) error {
	e, ok := err.(*txnsession.Error) //nolint:errorlint // the outermost alone
	if !ok || e.Err == nil {
		return err
	}
	return &rewordedError{e.Op + ": " + e.Err.Error(), err}
}

// withLastAttempt adds the error of the last attempt to that which ended the attempts.
func withLastAttempt(err, last error) error {
	return fmt.Errorf("%w; the last attempt: %w", err, last)
}

// withWaitReason adds what a wait was for to the error that ended the wait.
func withWaitReason(err error, reason waitReason) error {
	if err == nil || reason.err == nil {
		return err
	}
	return withLastAttempt(err, reason.err)
}

// contextError returns nil while ctx lives, and then its error with its cause, if it has
// another one.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		return nil
	}
	if cause := context.Cause(ctx); cause != err { //nolint:errorlint // the very same value
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}
