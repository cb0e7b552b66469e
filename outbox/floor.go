package outbox

import "math"

// A poll that began at the lowest ID would read every row that waits, and every deleted row that an old
// snapshot keeps alive. So it begins at a floor, below which each ID is accounted for (rule 1):
//
//   - Its row was read, and has since been deleted.
//   - Its row waits for a topic or a failed row. When that hold ends, the floor goes back to it.
//   - It had no row, but one may still commit. Such a gap is checked before any later row is sent. It is
//     closed only on proof that its writer has ended: see writers.
//
// Any other row below the floor is a stray, as after TRUNCATE ... RESTART IDENTITY. The relay then forgets
// what it knows, and starts from the lowest ID. Counting the backlog finds strays anywhere. Each poll also
// reads a margin below the floor, so that reused IDs are noticed before they climb past it.

// idRange is the IDs from first to last, inclusive.
type idRange struct{ first, last int64 }

// The bounds of all IDs, with room for arithmetic.
const (
	lowestID  = math.MinInt64 / 2
	highestID = math.MaxInt64 - 1
)

func (r idRange) contains(id int64) bool { return r.first <= id && id <= r.last }

// span returns the smallest range that covers both.
func (r idRange) span(o idRange) idRange { return idRange{min(r.first, o.first), max(r.last, o.last)} }

// margin is how far below the floor a poll begins. That also covers most gaps between concurrent writers,
// which then need no statement of their own.
const margin = 128

// floor knows where the next poll must begin. It does no I/O.
type floor struct {
	next  int64 // the lowest ID that must be read
	top   int64 // the highest that has been
	final int64 // no row with this ID or a lower one can still commit
	gaps  gaps
	// shortcut is what the floor may jump over on its way back up after a rewind, or nil.
	shortcut *idRange
}

func newFloor() floor { return floor{next: lowestID} }

func (f *floor) start() int64 { return f.next - margin }

// isStray reports whether a row that does not wait cannot have this ID.
func (f *floor) isStray(id int64) bool { return id < f.next && !f.gaps.contains(id) }

// advance accounts for a poll that has read all rows from start to the ID through. The floor stops at the
// first that is ready to be sent.
func (f *floor) advance(rows []head, through int64) {
	if through == highestID {
		if through = f.top; len(rows) > 0 {
			through = max(through, rows[len(rows)-1].id)
		}
	}
	if through > f.top {
		f.gaps.add(idRange{f.top + 1, through})
		f.top = through
	}
	f.gaps.close(idRange{f.start(), min(through, f.final)})
	f.gaps.fill(rows)
	if f.next = through + 1; f.shortcut != nil && f.shortcut.contains(f.next) {
		f.next = f.shortcut.last + 1
	}
	for _, r := range rows {
		if !r.waits {
			f.next = min(f.next, r.id)
			f.mustRead(r.id)
		}
	}
	if f.shortcut != nil && f.next > f.shortcut.last {
		f.shortcut = nil
	}
}

// pass spares the next poll the rows at the floor that have been deleted.
func (f *floor) pass(deleted []rowID) {
	for _, r := range deleted {
		if r.id == f.next {
			f.next++
		}
	}
}

// rewind makes the next polls read a range again.
func (f *floor) rewind(r idRange) {
	if f.shortcut == nil {
		f.shortcut = &idRange{r.last + 1, f.next - 1}
	}
	f.mustRead(r.last)
	f.next = min(f.next, r.first)
}

// mustRead keeps the shortcut above an ID.
func (f *floor) mustRead(id int64) {
	if f.shortcut != nil {
		f.shortcut.first = max(f.shortcut.first, id+1)
	}
}

// settle notes that no row up to an ID can still commit. One may just have, so those gaps are read once more.
func (f *floor) settle(final int64) {
	if final <= f.final {
		return
	}
	f.final = final
	if due := f.gaps.below(final + 1); len(due) > 0 {
		f.rewind(due[0].span(due[len(due)-1].idRange))
	}
}
