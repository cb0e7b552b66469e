package claimlog

// hold keeps a view's floor from passing records that the member may have to claim after the group
// has archived them. The floor only summarizes: a view that ignores it still has every claim that it
// has read, so it validates such a claim exactly. Other members find the records below their floor,
// or see the claim.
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

// Hold keeps the records from these offsets on from being [Forgotten], until the next call. That
// lasts only while the member misses no entry, so it must keep reading the log and calling Hold.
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
