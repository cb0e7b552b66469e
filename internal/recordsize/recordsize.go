// Package recordsize estimates the memory that a record takes, which is the unit of every limit in bytes.
package recordsize

import (
	"math"

	"github.com/twmb/franz-go/pkg/kgo"
)

// About what a record and a header cost besides their bytes.
const (
	recordOverhead = 300
	headerOverhead = 40
)

// Overhead returns about how much memory a record with that many headers takes besides its bytes.
func Overhead(headers int) int { return recordOverhead + headers*headerOverhead }

// Of returns about how much memory a record takes.
func Of(r *kgo.Record) int32 {
	n := Overhead(len(r.Headers)) + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return int32(min(n, math.MaxInt32))
}
