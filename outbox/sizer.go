package outbox

import "time"

// sizer chooses how many rows to select, and whether to sift them.
type sizer struct {
	maxRows, maxBytes int

	// The lowest of the next four limits decides how many rows a batch may have.
	fitting  int // how many rows of the recent size fit into maxBytes
	timely   int // half the rows of a query or batch that timed out or whose receipt was rejected; fast batches raise it again
	siftable int // lowered by rejected rows, and raised again by every batch that is sent
	growth   growth

	rejectedAt time.Time // when a row was last rejected
}

const (
	// rejectsPerBatch is how many rejected rows a batch should have at most. Each takes a few round trips, for
	// which all topics wait.
	rejectsPerBatch = 50
	// siftFor is how long batches are sifted after a rejection. That costs a round trip, while a batch that fails
	// costs an abort and a recovery.
	siftFor = time.Minute
)

func newSizer(cfg relayConfig) sizer {
	maxRows := cfg.grownBatchSize
	return sizer{maxRows: maxRows, maxBytes: cfg.batchBytes, fitting: maxRows, timely: maxRows, siftable: maxRows, growth: newGrowth(cfg)}
}

// next returns the most rows that the next batch may have.
func (s *sizer) next() int { return min(s.fitting, s.timely, s.siftable, s.growth.limit()) }

// shouldSift reports whether a row was rejected so recently that the next batch should be sifted (rule 13 in relay.go).
func (s *sizer) shouldSift() bool { return time.Since(s.rejectedAt) < siftFor }

// selected learns the size of rows from the result of a query. It lets the next batch fill only four fifths of
// maxBytes, because a query that returns too much costs its connection.
func (s *sizer) selected(rows, bytes int) {
	if rows > 0 {
		rowSize := bytes / rows
		room := s.maxBytes - s.maxBytes/5
		s.fitting = max(1, min(s.maxRows, room/(rowSize+1)))
		s.growth.rowSize = max(1, rowSize)
	}
}

// sent notes that a batch was sent, and allows twice as many rows. The limit from a timeout rises only if it was fast.
func (s *sizer) sent(rows int, wasFast bool) {
	s.siftable = max(s.siftable, 2*rows)
	if wasFast {
		s.timely = min(s.maxRows, max(s.timely, 2*rows))
	}
}

// shrink limits the next batches to half of a number of rows that has proved too large.
func (s *sizer) shrink(rows int) { s.timely = max(1, rows/2) }

// rejected notes that n rows of a batch were rejected.
func (s *sizer) rejected(n, rows int) {
	s.siftable = min(s.siftable, rejectsPerBatch*rows/n)
	s.rejectedAt = time.Now()
}

// aborted notes that a batch has failed for an unknown number of rejected rows. It guesses one in ten.
func (s *sizer) aborted() { s.rejected(1, 10) }
