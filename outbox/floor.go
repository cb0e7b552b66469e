package outbox

import "math"

// A poll that began at the lowest ID would read every row that waits, and every deleted row that an old
// snapshot keeps alive. So it begins at a floor, below which each ID is accounted for (rule 1 in relay.go):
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
	// next is the floor itself: the lowest ID that the next poll must read.
	next int64
	// top is the highest ID that a poll has covered.
	top int64
	// final is an ID at and below which no row can still commit.
	final int64
	// gaps holds the IDs up to top at which a row may yet commit.
	gaps gaps
	// shortcut is the range that the floor may jump over on its way back up after a rewind, or nil. Earlier polls
	// have accounted for its IDs.
	shortcut *idRange
}

func newFloor() floor { return floor{next: lowestID} }

// start returns the ID at which the next poll begins.
func (f *floor) start() int64 { return f.next - margin }

// isStray reports whether a row with this ID is a stray, given that it does not wait: it is below the floor, and in no gap.
func (f *floor) isStray(id int64) bool { return id < f.next && !f.gaps.contains(id) }

// advance raises the floor after a poll that has read all rows from start to the ID through. The floor stops at the
// first row that is ready to be sent. IDs without a row become gaps, unless they are final.
func (f *floor) advance(rows []head, through int64) {
	if through == highestID { // the poll has reached the end of the table, and IDs above the last row are no gaps
		through = f.top
		if len(rows) > 0 {
			through = max(through, rows[len(rows)-1].id)
		}
	}
	if through > f.top {
		f.gaps.add(idRange{f.top + 1, through})
		f.top = through
	}
	f.gaps.close(idRange{f.start(), min(through, f.final)})
	f.gaps.fill(rows)
	f.next = through + 1
	if f.shortcut != nil && f.shortcut.contains(f.next) {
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

// pass raises the floor over the consecutive IDs of deleted rows, so that the next poll need not read them.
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

// mustRead trims the shortcut so that it begins above an ID, which the floor then cannot jump over.
func (f *floor) mustRead(id int64) {
	if f.shortcut != nil {
		f.shortcut.first = max(f.shortcut.first, id+1)
	}
}

// settle notes that no row up to the ID final can still commit. One may just have committed, so settle rewinds the
// floor to the gaps up to that ID. The next poll reads them once more, and closes them.
func (f *floor) settle(final int64) {
	if final <= f.final {
		return
	}
	f.final = final
	if due := f.gaps.below(final + 1); len(due) > 0 {
		f.rewind(due[0].span(due[len(due)-1].idRange))
	}
}
