package scheduler

import "fmt"

// Bytes returns Status.Bytes without the cost of a snapshot.
func (s *Scheduler[R]) Bytes() int64 { return s.bytes }

// IsCongested reports whether partitions take turns.
func (s *Scheduler[R]) IsCongested() bool { return s.isCongested }

// Leftovers names the counters and lists that are not empty.
func (s *Scheduler[R]) Leftovers() (names []string) {
	if s.cfg.Ordering == ByKey {
		s.countPending() // it counts what has been processed since the last commit, undone or not
	}
	listed := 0
	for _, q := range s.turns.lines {
		listed += len(q)
	}
	for _, c := range []struct {
		name string
		n    int
	}{
		{"bytes", int(s.bytes)}, {"output", int(s.output)}, {"queued", s.queued}, {"listed", listed},
		{"partitions", len(s.partitions)}, {"byID", len(s.byID)}, {"watched", len(s.quota.watched)},
		{"arrivedBytes", int(s.arrivals.bytes)}, {"fed", len(s.arrivals.partitions)}, {"closed", s.admission.closed},
		{"running", len(s.running)}, {"exclusive", len(s.exclusive)}, {"done", len(s.done)}, {"ahead", len(s.ahead)},
		{"pendingRecords", s.pendingRecords}, {"pendingBytes", int(s.pendingBytes)}, {"trials", len(s.trials)},
		{"failing", s.failing}, {"postponed", s.postponed}, {"searched", s.searched}, {"outputRejected", s.outputRejected},
		{"expiring", len(s.expiring)}, {"releasing", len(s.releasing)}, {"kept", len(s.deliveries.kept)},
	} {
		if c.n != 0 {
			names = append(names, fmt.Sprintf("%s=%d", c.name, c.n))
		}
	}
	return names
}

// ArrivedBytes returns the size of the records that wait outside the buffer.
func (s *Scheduler[R]) ArrivedBytes() int64 { return s.arrivals.bytes }
