package transport

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
)

var unwritableErrors = []error{kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp}

// IsUnwritable reports whether a write has failed because no broker accepts the record, for example because it is too
// large. Loops, sinks, relays and publishers all blame a record by this rule.
func IsUnwritable(err error) bool {
	return slices.ContainsFunc(unwritableErrors, func(target error) bool { return errors.Is(err, target) })
}
