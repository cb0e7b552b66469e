package scheduler

import "fmt"

// Bytes returns Status.Bytes without the cost of a snapshot.
func (s *Scheduler[R]) Bytes() int64 { return s.buffer.bytes }

// IsCongested reports whether partitions take turns.
func (s *Scheduler[R]) IsCongested() bool { return s.congestion.isCongested }

// Leftovers names the counters and lists that are not empty.
func (s *Scheduler[R]) Leftovers() (names []string) {
	if s.cfg.Ordering == ByKey {
		s.pending.recount() // it counts what has been processed since the last commit, undone or not
	}
	listed := 0
	for _, q := range s.turns.lines {
		listed += len(q)
	}
	for _, c := range []struct {
		name string
		n    int
	}{
		{"bytes", int(s.buffer.bytes)}, {"output", int(s.buffer.output)}, {"calls", int(s.buffer.calls)}, {"queued", s.queued}, {"listed", listed},
		{"partitions", len(s.partitions)}, {"byID", len(s.byID)}, {"watched", len(s.quota.watched)},
		{"arrivedBytes", int(s.arrivals.bytes)}, {"fed", len(s.arrivals.partitions)}, {"closed", s.admission.pausedPartitions},
		{"running", len(s.calls.running)}, {"exclusive", len(s.calls.exclusive)}, {"done", len(s.pending.calls)}, {"ahead", len(s.writeAhead.calls)},
		{"pendingRecords", s.pending.records}, {"pendingBytes", int(s.pending.bytes)}, {"trials", len(s.probes.trials)},
		{"failing", s.retries.failing}, {"postponed", s.retries.postponed}, {"searched", s.retries.searched}, {"outputRejected", s.retries.outputRejected},
		{"expiring", len(s.releases.waiting)}, {"releasing", len(s.releases.inProgress)}, {"kept", len(s.deliveries.kept)},
	} {
		if c.n != 0 {
			names = append(names, fmt.Sprintf("%s=%d", c.name, c.n))
		}
	}
	return names
}

// ArrivedBytes returns the size of the records that wait outside the buffer.
func (s *Scheduler[R]) ArrivedBytes() int64 { return s.arrivals.bytes }
