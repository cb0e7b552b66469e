package spans

import (
	"errors"
	"fmt"
)

// ErrNotAborted means that a partition does not show the transaction as aborted.
var ErrNotAborted = errors.New("the transaction is not known to be aborted")

// The causes of a [GoneError].
const (
	retention  = "retention"
	compaction = "compaction"
	recreation = "recreation"
)

// GoneError means that a partition no longer has all records of a transaction.
type GoneError struct {
	Topic     string
	Partition int32
	Cause     string
}

// Error says what has removed the records, and what to do.
func (e *GoneError) Error() string {
	what := map[string]string{
		retention:  "retention or DeleteRecords has deleted records of the transaction",
		compaction: "compaction, or else an unclean leader election, has removed records of the transaction",
		recreation: "the topic was deleted and recreated after the transaction",
	}
	return fmt.Sprintf("partition %d of topic %q: %s; if it was aborted, produce its records from another source", e.Partition, e.Topic, what[e.Cause])
}

func (s *Span) gone(cause string) error { return &GoneError{s.Topic, s.Partition, cause} }

func (s *Span) notAborted(why string) error {
	return fmt.Errorf("%w: partition %d of topic %q %s", ErrNotAborted, s.Partition, s.Topic, why)
}
