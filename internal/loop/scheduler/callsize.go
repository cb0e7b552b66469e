package scheduler

// callSize keeps the calls of a partition small while the application keeps stopping at its records.
//
// Suppose that a retry topic has 500 buffered records, which become due one at a time. Each call would get copies of all
// 500, and stop at the first. So once a record is postponed or has a RetryAfter, a call ends minCallSize records after it
// reaches that partition. Each processed record allows one more. Successful calls thus double in size, and the wasted copies
// are proportional to the work that was done.
//
// That size belongs to the partition, because a healthy one would keep restoring a size of the member. The member has a size
// too, for calls that run out of time: see shrinkCallsIfCut. Both apply only with [Config.StopsAtRecord], since an
// application that takes batches may depend on full ones.
type callSize struct {
	records int // the most records in a call, counted from the partition's first if the size is a partition's; 0 means no limit
}

const minCallSize = 4

func (cs *callSize) shrinkTo(records int) { cs.records = max(minCallSize, records) }

// grow allows one more record, and lifts the limit at maxRecords.
func (cs *callSize) grow(maxRecords int) {
	if cs.records == 0 {
		return
	}
	cs.records++
	if cs.records >= maxRecords {
		cs.records = 0
	}
}

// lower returns the limit of a call that has taken some records, and continues with this partition.
func (cs *callSize) lower(limit, taken int) int {
	if cs.records == 0 {
		return limit
	}
	return min(limit, taken+cs.records)
}

// shrinkCalls makes the next calls of p small, because the application has asked one of its records to wait.
func (s *Scheduler[R]) shrinkCalls(p *partition[R]) {
	if s.cfg.StopsAtRecord {
		p.callSize.shrinkTo(minCallSize)
	}
}

// shrinkCallsIfCut makes a consumer group's next calls small if c has taken long, and left most of its records. Each call would
// otherwise hold a copy of the whole buffer in order to process a few large records. A share group fetches less instead.
func (s *Scheduler[R]) shrinkCallsIfCut(c *Call[R]) {
	hasLeftMost := 2*len(c.records) <= len(c.Records)
	wasSlow := s.clock.now.Sub(c.Began) >= SlowCall
	if s.cfg.StopsAtRecord && s.cfg.isOrdered() && hasLeftMost && wasSlow {
		s.callSize.shrinkTo(len(c.records))
	}
}
