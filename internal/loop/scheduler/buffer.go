package scheduler

// buffer counts the memory that MaxBytes limits: the buffered records, and the output that their calls hold.
type buffer struct {
	bytes  int64 // the size of the records and the output together
	output int64 // the size of the output alone
	// calls is the memory of the processed calls themselves, of which many thousands can wait behind a gap. It is not part
	// of bytes.
	calls int64
}

// minBuffered records stay in a blocked partition: the failing one, and one for a probe.
const minBuffered = 2

func (b *buffer) addInput(bytes int64) { b.bytes += bytes }

func (b *buffer) addCall(bytes int64) { b.calls += bytes }

// memory returns all that the buffered records keep alive.
func (b *buffer) memory() int64 { return b.bytes + b.calls }

func (b *buffer) addOutput(bytes int64) {
	b.bytes += bytes
	b.output += bytes
}

// takeBatch puts a batch's records into the buffer, except those that are committed already.
func (s *Scheduler[R]) takeBatch(p *partition[R], b Batch[R]) {
	for i := range b.Records {
		r := &b.Records[i]
		p.gaps.noteLeaderEpoch(r.Offset, r.LeaderEpoch)
		if p.gaps.isFinished(r.Offset) {
			continue
		}
		if s.cfg.FitsGaps != nil {
			r = new(*r) // a gap would keep its whole batch in memory
		}
		s.enqueue(p, r)
		if b.Dropped {
			s.expire(r)
		}
	}
	s.turns.noteBatch(p)
}

// hasFresh reports whether at least n records could run that have not failed.
func (s *Scheduler[R]) hasFresh(n int) bool {
	if s.cfg.Ordering == ByPartition {
		for _, c := range s.calls.running { // the records that wait for a running call are not listed
			if len(c.records) == 0 {
				continue
			}
			if p := c.records[len(c.records)-1].partition; p.failing == 0 {
				n -= p.queued
			}
		}
	}
	for _, t := range s.turns.lines[fresh] {
		if s.isSkipped(t.partition) {
			continue
		}
		n -= t.partition.freshRecords(s.cfg.Ordering)
		if n <= 0 {
			break
		}
	}
	return n <= 0
}

// freshRecords returns how many records the next calls could take from p. ByPartition lists only a partition's first
// record, but a call takes those behind it too.
func (p *partition[R]) freshRecords(ordering Ordering) int {
	if ordering == ByPartition {
		return p.queued
	}
	return len(p.queues[fresh])
}

// holdOutput counts more output of a call toward the buffer, or less if bytes is negative.
func (s *Scheduler[R]) holdOutput(c *Call[R], bytes int64) {
	s.buffer.addOutput(bytes)
	if s.cfg.Ordering == ByKey && len(c.records) > 0 {
		p := c.records[0].partition
		p.bytes += bytes
		p.output += bytes
	}
}

// holdsTooMuchOutput reports whether only p's oldest record may start.
//
// That is so once output takes half of MaxBytes, or that of partitions with a failing record a quarter. Partitions with
// little output share another quarter. It is also so for all partitions once many processed calls take the buffer's
// memory beyond twice MaxBytes. A share group waits for the next commit instead: see mayStartCall.
func (s *Scheduler[R]) holdsTooMuchOutput(p *partition[R]) bool {
	quarter := s.cfg.MaxBytes / 4
	doResultsFillMemory := s.buffer.calls > quarter && s.buffer.memory()/2 > s.cfg.MaxBytes
	switch {
	case s.cfg.Ordering != ByKey:
		return false
	case s.buffer.output > 3*quarter, doResultsFillMemory:
		return true
	case s.buffer.output > 2*quarter:
		return p.failing > 0 || p.output >= quarter/int64(len(s.partitions))
	}
	isFailingWithOutput := p.failing > 0 && p.output > 0
	return isFailingWithOutput && s.quota.failingOutput > quarter
}
