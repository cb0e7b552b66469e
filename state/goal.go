package state

import "time"

// goal is where the topic's partitions ended at some time after setAt. A [loader] reads up to there.
//
// Reaching those ends is not always enough. Suppose that a load lists the end 100, and that a key's only record is at
// offset 90. While the view reads offset 10, the key is written again at 120, and compaction removes 90. At offset 100,
// the view lacks a key that has always existed. So it lists the ends again, and catches up.
//
// A removed record leaves a hole in the offsets. A round that passes no hole has therefore missed nothing, and needs no
// other. A view that keeps up with its topic sends no further request, unless a transaction was aborted.
type goal struct {
	number uint64    // counts the view's goals, so that Sync can wait for one that is set after its call
	setAt  time.Time // becomes ViewStatus.SyncedAt when the goal is reached
	ends   []int64   // the offset to reach in each partition; nil until the ends are listed for the current round

	// tombstones is how many tombstones the contents had before the goal was set. The contents keep a tombstone
	// because another partition may still have an older value of its key, which must stay hidden. Once the goal is
	// reached, the view has read every value that was written before those tombstones arrived. It then frees the
	// tombstones that hide no value.
	tombstones int

	holes    int // how many holes the contents had passed before the current round
	catchUps int // how many rounds have followed the first
}

// maxCatchUps bounds the rounds after the first, so that a busy topic still loads. Each reads only what was written
// during the previous one, and Kafka never compacts the newest segment, so one catch-up is usually enough.
const maxCatchUps = 4

// fitTo adjusts the goal to the topic's current ends (rule 3 in loader.go). It adds new partitions, whose keys the view
// would otherwise miss. It lowers the end of a truncated partition, which the view would otherwise never reach. Within
// a round it raises no end, since a busy topic would always stay ahead.
func (g *goal) fitTo(ends []int64) {
	for i := range g.ends {
		g.ends[i] = min(g.ends[i], ends[i])
	}
	g.ends = append(g.ends, ends[len(g.ends):]...)
}

// beginCatchUp begins another round. holes is how many the contents have passed by now.
func (g *goal) beginCatchUp(holes int) {
	g.holes = holes
	g.catchUps++
	g.ends = nil
}

// isCatchingUp reports whether the first round is over. g may be nil. A later round does not wait for an open
// transaction: compaction stops there too, so no record behind it can have replaced another.
func (g *goal) isCatchingUp() bool { return g != nil && g.catchUps > 0 }
