package outbox

import "time"

// sizer chooses how many rows to select, and whether to sift them.
type sizer struct {
	maxRows, maxBytes int

	fitting  int // how many rows of the recent size fit into maxBytes
	timely   int // lowered by a timeout, as under a quota
	siftable int // lowered by rejected rows
	growth   growth

	rejectedAt time.Time // of the last row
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

func (s *sizer) next() int { return min(s.fitting, s.timely, s.siftable, s.growth.limit()) }

func (s *sizer) shouldSift() bool { return time.Since(s.rejectedAt) < siftFor }

// selected leaves a margin, because a query that returns too much costs its connection.
func (s *sizer) selected(rows, bytes int) {
	if rows > 0 {
		s.fitting = max(1, min(s.maxRows, (s.maxBytes-s.maxBytes/5)/(bytes/rows+1)))
		s.growth.rowSize = max(1, bytes/rows)
	}
}

func (s *sizer) sent(rows int, wasFast bool) {
	s.siftable = max(s.siftable, 2*rows)
	if wasFast {
		s.timely = min(s.maxRows, max(s.timely, 2*rows))
	}
}

func (s *sizer) shrink(rows int) { s.timely = max(1, rows/2) }

// rejected notes that n rows of a batch were rejected.
func (s *sizer) rejected(n, rows int) {
	s.siftable, s.rejectedAt = min(s.siftable, rejectsPerBatch*rows/n), time.Now()
}

// aborted notes that a batch has failed for an unknown number of rejected rows. It guesses one in ten.
func (s *sizer) aborted() { s.rejected(1, 10) }
