package aging

import (
	"fmt"
	"slices"
	"time"
)

// operation is what a handler does after it has read its key.
type operation string

const (
	opGet    operation = "get"
	opSet    operation = "set"
	opDelete operation = "delete"
)

// input is the value of an input record.
type input struct {
	Seq int64     `json:"seq"`
	Op  operation `json:"op"`
}

// call is a handler's output: what it has found, and when.
type call struct {
	Key     string `json:"key"`
	Input   input  `json:"input"`
	Process int    `json:"process"` // counts the starts of the loop
	Found   int64  `json:"found"`
	// AcceptsLoss is true if the process has state.AcceptOffsets.
	AcceptsLoss bool `json:"accepts_loss"`
	// The table has read its clock for Set between these times.
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
	// The input was written between these times. Sent is its timestamp, and the checker adds Stored.
	Sent   time.Time `json:"sent"`
	Stored time.Time `json:"-"`
}

// readKind says why a call has found what it should.
type readKind int

const (
	readAbsent    readKind = iota // the key was never set, or was deleted
	readLive                      // a value of the same process
	readRestored                  // a value of an earlier process
	readOutlasted                 // a value that has expired while the input waited
	readExpired
	readAtExpiry  // either result is right
	readAfterLoss // the same, because retention may have deleted the value
)

// model is the model of a table. It takes the committed calls, those of each key in their order.
type model struct {
	expiry    time.Duration    // 0 for none
	retention time.Duration    // of the changelog
	lastSeq   map[string]int64 // of each key's inputs
	lastSet   map[string]call  // of each key that was not deleted since
}

func newModel(expiry, retention time.Duration) *model {
	return &model{expiry: expiry, retention: retention, lastSeq: make(map[string]int64), lastSet: make(map[string]call)}
}

// apply checks what a call has found, and then makes its change.
func (m *model) apply(c call) (readKind, error) {
	if last := m.lastSeq[c.Key]; c.Input.Seq <= last {
		return 0, fmt.Errorf("input %d of %s was committed after input %d", c.Input.Seq, c.Key, last)
	}
	m.lastSeq[c.Key] = c.Input.Seq
	kind, allowed := m.expect(c)
	switch c.Input.Op {
	case opSet:
		m.lastSet[c.Key] = c
	case opDelete:
		delete(m.lastSet, c.Key)
	}
	if !slices.Contains(allowed, c.Found) {
		return kind, fmt.Errorf("input %d of %s found %s instead of %s, in process %d", c.Input.Seq, c.Key, describe(c.Found), describe(allowed...), c.Process)
	}
	return kind, nil
}

// expect returns what a call may find.
//
// What counts is the value's age when the input was written, however late the call is. That age is known only within
// the durations of the Set and of the input's write, which are usually milliseconds. It can also be a millisecond more,
// since the table rounds the time of a Set down, as a record's timestamp does. If the expiry lies within those bounds,
// both results are allowed.
func (m *model) expect(c call) (_ readKind, allowed []int64) {
	set, wasSet := m.lastSet[c.Key]
	if !wasSet {
		return readAbsent, []int64{none}
	}
	leastAge := c.Sent.Sub(set.Ended)
	greatestAge := c.Stored.Sub(set.Began) + time.Millisecond
	isRestored := set.Process != c.Process
	isBeyondRetention := c.Ended.Sub(set.Began) > m.retention
	switch {
	case m.expiry > 0 && leastAge > m.expiry:
		return readExpired, []int64{none}
	case m.expiry > 0 && greatestAge > m.expiry:
		return readAtExpiry, []int64{set.Input.Seq, none}
	case c.AcceptsLoss && isRestored && isBeyondRetention:
		return readAfterLoss, []int64{set.Input.Seq, none}
	case m.expiry > 0 && c.Began.Sub(set.Ended) > m.expiry:
		return readOutlasted, []int64{set.Input.Seq}
	case isRestored:
		return readRestored, []int64{set.Input.Seq}
	}
	return readLive, []int64{set.Input.Seq}
}
