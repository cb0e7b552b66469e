package member

import (
	"math"

	"github.com/twmb/franz-go/pkg/kgo"
)

// About what a record and a header cost besides their bytes.
const (
	recordOverhead = 300
	headerOverhead = 40
)

// SizeOf returns how much of the buffer a record takes.
func SizeOf(r *kgo.Record) int32 {
	n := recordOverhead + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += headerOverhead + len(h.Key) + len(h.Value)
	}
	return int32(min(n, math.MaxInt32))
}
