package transport

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// An answer may have a code for each partition. These functions choose the one that counts
// for the whole request.

// WorseCode returns the code that leaves the caller of the request with less to do.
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

// CheckComplete returns the code and message, or others if the answer refuses nothing and
// leaves partitions out: the broker may not have taken them.
func CheckComplete(code int16, message string, answered, asked int) (int16, string) {
	if code == 0 && answered < asked {
		return kerr.UnknownServerError.Code, fmt.Sprintf("the answer covers only %d of %d partitions", answered, asked)
	}
	return code, message
}
