package inbox

import (
	"sync/atomic"
	"time"
)

// pace chooses how many records share a transaction, when it begins, and whether its lock waits need a
// limit. Its zero value is ready for use.
type pace struct {
	// fits is how many records a transaction can be expected to finish in time, or 0 before the first commit.
	fits atomic.Int64
	// lastConflict is the last conflict that has rolled a batch back, or nil.
	lastConflict atomic.Pointer[conflict]
	// lastTimeout is when a call or a statement last timed out, or nil.
	lastTimeout atomic.Pointer[time.Time]
	// turns orders the transactions on SQLite.
	turns turns
}

// conflict is a lock timeout, deadlock or similar failure of a transaction with several records (rule 11 in call.go).
type conflict struct {
	at   time.Time
	size int // the most records in a transaction right after the conflict
}

// size returns the most records for a transaction, or 0 before the first commit. After a conflict, it
// doubles each second. So under steady contention, about one small transaction a second is rolled back.
func (p *pace) size() int {
	size := int(p.fits.Load())
	if c := p.lastConflict.Load(); c != nil {
		const enough = 10 // doublings from 1 to maxMarks
		doublings := min(time.Since(c.at)/time.Second, enough)
		size = min(size, c.size<<doublings)
	}
	return size
}

// shrink notes that a transaction has had a conflict after done records, and returns the size of the next.
func (p *pace) shrink(done int) int {
	c := &conflict{time.Now(), max(done/2, 1)}
	p.lastConflict.Store(c)
	return c.size
}

func (p *pace) noteTimeout() { p.lastTimeout.Store(new(time.Now())) }

// hasTimedOut reports whether a call or a statement has timed out so recently that its retry may be yet to come. Even a
// transaction's first record then gets a lock timeout, which tells a locked row from a record that hangs (rule 11).
func (p *pace) hasTimedOut() bool {
	at := p.lastTimeout.Load()
	return at != nil && time.Since(*at) < 10*time.Minute
}
