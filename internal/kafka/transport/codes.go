package transport

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// A response may carry an error code per partition. These functions reduce them to one code
// for the whole request.

// WorseCode returns the more severe of two error codes, that is, the less recoverable one.
func WorseCode(key, a, b int16) int16 {
	rank := func(code int16) int {
		if code == kerr.OperationNotAttempted.Code {
			return 1
		}
		switch Classify(key, code) {
		case ClassNone:
			return 0
		case ClassRetriable:
			return 2
		case ClassRefresh:
			return 3
		case ClassAbortable, ClassDenied, ClassUnknown, ClassUnsupported:
			return 4
		}
		return 5
	}
	if rank(b) > rank(a) {
		return b
	}
	return a
}

// CheckComplete returns code and message unchanged, unless a successful response omits
// partitions. That is reported as an error, because the broker may not have accepted them.
func CheckComplete(code int16, message string, returned, requested int) (int16, string) {
	if code == 0 && returned < requested {
		return kerr.UnknownServerError.Code, fmt.Sprintf("the response covers only %d of %d partitions", returned, requested)
	}
	return code, message
}
