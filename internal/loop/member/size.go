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

// CallOverhead is about how much memory a call takes from its return until its commit, besides its records.
const CallOverhead = 500

// Overhead returns about how much memory a record with that many headers takes besides its bytes.
func Overhead(headers int) int { return recordOverhead + headers*headerOverhead }

// SizeOf returns how much of the buffer a record takes.
func SizeOf(r *kgo.Record) int32 {
	n := Overhead(len(r.Headers)) + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return int32(min(n, math.MaxInt32))
}
