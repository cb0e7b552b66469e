package inbox

import "sync/atomic"

// pace chooses how many records share a transaction. Its zero value is ready for use.
type pace struct {
	// fits is how many records a transaction can be expected to finish in time, or 0 before the first commit.
	fits atomic.Int64
}
