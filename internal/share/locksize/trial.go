package locksize

// trial decides when a member whose batches of one record are slow tries two. Only that can tell a bulk load from a slow
// job. A trial keeps a slow job from other members, so there is one after 2, 8, 32 and 128 such batches, and so on.
type trial struct {
	singles int  // how many slow batches have had one record
	last    int  // the value of singles when the last trial began
	isOpen  bool // that trial has not got two records yet
}

// trialSpacing is the factor by which the wait for a trial grows.
const trialSpacing = 4

// next counts a slow batch of one record, and returns how many to lock next.
//
// A trial may get only one record: one is left over from another broker, or a transaction marker takes the second place.
// It then continues with three, which are enough for two records between markers.
func (t *trial) next() int {
	if t.isOpen {
		return 3
	}
	t.singles++
	if t.singles < max(2, trialSpacing*t.last) {
		return 1
	}
	t.last = t.singles
	t.isOpen = true
	return 2
}

// note ends a trial once a batch has had several records, also if that batch has run out of time.
func (t *trial) note(records int) {
	if records > 1 {
		t.isOpen = false
	}
}
