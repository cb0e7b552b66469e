package member

import "github.com/ktxn/ktxn/internal/loop/scheduler"

// callTable has the driver's state for the started calls that are neither committed nor discarded. It finds a call by
// [scheduler.Call.Slot]. With Concurrency, a map would have tens of thousands of calls, and each lookup would miss
// the processor's cache.
type callTable[R comparable] struct {
	slots []*call // the call with Slot n is at index n-1
	free  []int32 // the slots that have no call
}

// add stores the state of a call, and sets its Slot.
func (t *callTable[R]) add(sc *scheduler.Call[R], c *call) {
	if len(t.free) == 0 {
		t.slots = append(t.slots, nil)
		t.free = append(t.free, int32(len(t.slots)))
	}
	last := len(t.free) - 1
	sc.Slot = t.free[last]
	t.free = t.free[:last]
	t.slots[sc.Slot-1] = c
}

// of returns the state of a call, or nil if the call was never added or has been removed.
func (t *callTable[R]) of(sc *scheduler.Call[R]) *call {
	if sc.Slot == 0 {
		return nil
	}
	return t.slots[sc.Slot-1]
}

// remove forgets a call, if the table has it.
func (t *callTable[R]) remove(sc *scheduler.Call[R]) {
	if sc.Slot == 0 {
		return
	}
	t.slots[sc.Slot-1] = nil
	t.free = append(t.free, sc.Slot)
	sc.Slot = 0
}
