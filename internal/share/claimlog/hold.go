package claimlog

// hold is an upper limit for a view's floors. (Every record below a floor counts as done.)
//
// Without it, a record could be lost in its last delivery:
//
//  1. A member loses its lock on offset 7. The group archives the record, and never delivers it again.
//  2. Another member sees that the group has finished offset 7, and advances the floor to 8.
//  3. The first member still has the record, and claims it to commit its output or its dead letter.
//     The claim is rejected, because 7 is below the floor.
//
// The first member therefore holds the floor of its own view at 7. That is safe, because a floor is only a
// summary: the view still has every claim that it has read, so it knows whether anyone has committed 7. No other
// member can commit 7 again, because it either finds 7 below its own floor or sees the claim.
type hold struct {
	group string
	from  map[Partition]int64 // the lowest offset in each partition that the floor must not pass
}

// limit returns how far the floor may advance toward floor.
func (h hold) limit(group string, p Partition, floor int64) int64 {
	if from, ok := h.from[p]; ok && group == h.group {
		return min(floor, from)
	}
	return floor
}

// Hold prevents the records at or after the given offsets from becoming [Forgotten]. Each call replaces the
// previous hold. A hold ends if the member misses an entry, so the member must keep reading the log and calling Hold.
func (l *Log) Hold(from map[Partition]int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.view.Hold(l.group, from)
}

// Hold keeps the group's floors from passing these offsets. A view that is not whole ignores it, since
// a floor may then stand for claims that were deleted unread.
func (v *View) Hold(group string, from map[Partition]int64) {
	if v.isWhole() {
		v.hold = hold{group, from}
	}
}
