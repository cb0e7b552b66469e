package loop

import (
	"slices"
	"time"
)

// Batch holds records that the application is given in one call, or that are kept for one.
type Batch[R any] struct {
	Records   []R
	Retries   int       // how often the application has failed with them
	NotBefore time.Time // of the next call
	Err       error     // why they were not done the last time
}

// Pending holds the records that are processed and that no commit has covered yet.
type Pending[R any] struct {
	Accept   []R
	Reject   []R
	Since    time.Time // when the first batch began; zero: nothing is pending
	CommitAt time.Time
	Retries  int // the most that one of the batches had
	// WorkerCommits leaves it to the worker to call Commit at CommitAt.
	WorkerCommits bool

	last    bool // Reject is in its last delivery: nobody gets it again, locked or not
	markers bool // a consumer group has read past markers, which is worth a commit without records
}

// Size returns the number of records.
func (p *Pending[R]) Size() int { return len(p.Accept) + len(p.Reject) }

// Records returns all records.
func (p *Pending[R]) Records() []R { return slices.Concat(p.Accept, p.Reject) }

// Take returns all records, and leaves nothing pending.
func (p *Pending[R]) Take() []R {
	recs := p.Records()
	*p = Pending[R]{}
	return recs
}

// Any reports whether a commit is to come.
func (p *Pending[R]) Any() bool { return !p.Since.IsZero() }

// CommitBy has the commit come at a time, or sooner. began is when the work on a batch began.
func (p *Pending[R]) CommitBy(began, at time.Time) {
	p.Since, p.CommitAt = Sooner(p.Since, began), Sooner(p.CommitAt, at)
}

func (p *Pending[R]) isDue() bool {
	return p.Any() && !p.WorkerCommits && !time.Now().Before(p.CommitAt)
}

// Rejection is a record that must not be delivered again, and why.
type Rejection[R any] struct {
	Record R
	Err    error
	Stack  []byte // if the application has panicked
}

// RecordsOf returns the rejected records.
func RecordsOf[R any](rs []Rejection[R]) []R {
	recs := make([]R, len(rs))
	for i, r := range rs {
		recs[i] = r.Record
	}
	return recs
}

// Keep has records processed again before all others. Records that are given back to the group
// would come again too, but in a share group that uses up a delivery.
func (m *Member[R]) Keep(recs []R, why error) {
	if len(recs) > 0 {
		m.Kept = slices.Insert(m.Kept, 0, Batch[R]{Records: recs, Err: why})
	}
}

// MaxKept is how many records of a share group, or of a partition of a consumer group, may be
// kept before no more are fetched.
const MaxKept = 500

// KeptRecords returns how many records are kept.
func (m *Member[R]) KeptRecords() (n int) {
	for _, b := range m.Kept {
		n += len(b.Records)
	}
	return n
}

// RemoveKept removes the kept records for which remove returns true.
func (m *Member[R]) RemoveKept(remove func(R) bool) {
	for i := range m.Kept {
		// A copy, since the application may still have the slice.
		m.Kept[i].Records = slices.DeleteFunc(slices.Clone(m.Kept[i].Records), remove)
	}
	m.Kept = slices.DeleteFunc(m.Kept, func(b Batch[R]) bool { return len(b.Records) == 0 })
}
