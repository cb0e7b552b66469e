package shareconsumer

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/claimlog"
	"github.com/ktxn/ktxn/internal/wait"
)

// A loop or sink follows the claim log while it has records in their last delivery. Otherwise:
//
//  1. A lock is lost. The group archives the record, and its start offset passes it.
//  2. A member writes a checkpoint with that offset as the floor, and trims the log.
//  3. The record's dead letter cannot be committed, since the record counts as done.
//
// While the member follows the log, its view ignores floors above those records: see claimlog.Log.Hold.
// If the member still misses a trimmed entry, its rebuilt view cannot tell an archived record from a
// committed one, and the member only reports the record.

// followFor is how long after the end of its lock a polled record may still get a dead letter.
const followFor = 10 * time.Minute

// follow starts followLoop if a fetched record is in its last delivery. c.mu is held.
func (cl *claims) follow(r *lockedRecord) {
	if !r.isLast() || cl.c.isClosing() {
		return
	}
	if cl.followed = append(cl.followed, r); len(cl.followed) == 1 {
		cl.c.work.Go(cl.followLoop)
	}
}

// followLoop reads the log until no record is followed.
func (cl *claims) followLoop() {
	for failures := 0; cl.holdFollowed(); {
		if cl.log.ReadMore(cl.c.closing) == nil { // Poll and Commit report its errors
			failures = 0
			continue
		}
		failures++
		wait.Sleep(cl.c.closing, backoff(failures))
	}
}

// holdFollowed holds the floor below the records that may still need a dead letter, and reports
// whether there are any.
func (cl *claims) holdFollowed() bool {
	c := cl.c
	c.mu.Lock()
	defer c.mu.Unlock()
	now, from := c.now(), make(map[claimlog.Partition]int64)
	cl.followed = slices.DeleteFunc(cl.followed, func(r *lockedRecord) bool {
		p := r.from.partition.logKey()
		fate := cl.log.FateOf(p, r.offset)
		r.committed = r.committed || fate == claimlog.Committed // the floor may pass it from now on
		isAbandoned := r.stage != buffered && now.Sub(r.deadline) > followFor
		if fate != claimlog.Unfinished || r.acked || !r.isLast() || isAbandoned || c.isClosing() {
			return true
		}
		if lowest, ok := from[p]; !ok || r.offset < lowest {
			from[p] = r.offset
		}
		return false
	})
	cl.log.Hold(from)
	return len(from) > 0
}
