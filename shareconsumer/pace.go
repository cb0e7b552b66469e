package shareconsumer

import "time"

// pace limits how many records a fetch requests. Records are locked while buffered. If the
// application does not poll them before the locks expire, they are redelivered, and after a
// few deliveries the group archives them even though no Poll returned them. So the limit
// drops when locks expire in the buffer, and rises again while the application keeps up. The
// consumer's mu guards it.
type pace struct {
	most   int32         // MaxRecords
	limit  int32         // record limit of the next fetch
	taken  int           // records polled since the buffer was last refilled from empty
	slowed bool          // the limit has dropped since then
	last   *lockedRecord // last record polled, if the last Poll emptied the buffer after a full fetch
}

// refilled is called when records arrive in an empty buffer.
func (p *pace) refilled() { p.taken, p.slowed = 0, false }

// expired is called when locks have expired in the buffer. The application polls about
// p.taken records per lock duration; half of that leaves it time to process the last of them.
func (p *pace) expired() {
	if !p.slowed {
		p.slowed = true
		p.limit = int32(max(1, min(int(p.limit), p.taken)/2))
	}
}

// emptied is called when Poll empties the buffer. last is the last record it returned.
func (p *pace) emptied(last *lockedRecord) {
	if !p.slowed && p.taken >= int(p.limit) {
		p.last = last
	}
}

// polledAgain is called when the application has processed its records. If that took less
// than half of the lock duration, the limit doubles.
func (p *pace) polledAgain(now time.Time) {
	if r := p.last; r != nil && r.deadline.Sub(now) > r.from.lockDuration/2 {
		p.limit += min(p.limit, p.most-p.limit)
	}
	p.last = nil
}

// isSlow reports whether fetches request fewer than MaxRecords.
func (p *pace) isSlow() bool { return p.limit < p.most }
