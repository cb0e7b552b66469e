package claimlog_test

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// This file chooses the driver's steps, and checks the states that they lead to.

// bounds limit a run. Claims, checkpoints and faults are counted over all members.
type bounds struct {
	members, records, claims, checkpoints, faults uint8
	// With readsLate a member reads only to validate its claim and to make a checkpoint. That leaves
	// out most states, among them those with a view that is older than the first claim.
	readsLate bool
	// With drops the group may drop records, and the members look for them.
	drops bool
	// empty are the offsets that have no record, such as markers.
	empty recordSet
}

// unlimited is for faults. They add nothing to the log, so the number of states stays finite.
const unlimited = math.MaxUint8

// check is named after what it finds.
type check string

const (
	committedTwice     check = "a record is committed twice"
	recordLost         check = "a record is acknowledged and not committed"
	falselyDone        check = "a view has a record as done that is not committed"
	viewHasLostEntries check = "a view has lost entries"
	falselyVerified    check = "a view has a record as verified that is not committed"
	noProgress         check = "steps without faults do not finish the records"
)

// driver runs the package's View and Record in a simulated cluster. It has no clock and no
// goroutines: the same steps always lead to the same state.
type driver struct {
	bounds
	mutation

	all      recordSet
	without  check // is not made
	taken    [actions]int
	finishes map[world]bool
	scratch  []step

	entries  []logEntry
	entryIDs map[logEntry]entryID
	claimIDs map[ownClaim]entryID
	views    map[string]*frozenView
	newViews map[[2]int]*frozenView
}

// mutation breaks a rule of the View, or one that its callers have to keep.
type mutation struct {
	broken  claimlog.Rule
	mistake mistake
}

func newDriver(b bounds, m mutation) *driver {
	return &driver{
		bounds: b, mutation: m, all: (1<<b.records - 1) &^ b.empty, finishes: make(map[world]bool),
		entries: make([]logEntry, 1), entryIDs: make(map[logEntry]entryID), claimIDs: make(map[ownClaim]entryID),
		views: make(map[string]*frozenView), newViews: make(map[[2]int]*frozenView),
	}
}

// allowed returns the possible steps that stay within the bounds. It reuses buffer.
func (d *driver) allowed(buffer []step, w *world) []step {
	return slices.DeleteFunc(d.possible(buffer[:0], w), func(s step) bool {
		switch s.action {
		case writeClaim:
			return w.claims == d.claims
		case beginView, replaceView, read:
			return d.readsLate && w.members[s.who].phase != validating
		case makeCheckpoint, verify:
			return w.checkpoints == d.checkpoints
		}
		return s.action > verify && w.faults == d.faults
	})
}

// takeAndCount takes a step, and counts it against the bounds.
func (d *driver) takeAndCount(w *world, s step) {
	end := len(w.log)
	d.take(w, s)
	d.taken[s.action]++
	switch {
	case s.action == writeClaim && len(w.log) > end:
		w.claims++
	case s.action == makeCheckpoint, s.action == verify:
		w.checkpoints++
	case s.action > verify && d.faults != unlimited:
		w.faults++
	}
}

// checkSafety returns the check that fails in w, if any.
func (d *driver) checkSafety(w *world) check {
	switch {
	case w.twice != 0:
		return committedTwice
	case w.acked&^w.committed != 0:
		return recordLost
	}
	for _, v := range w.views {
		switch {
		case v == nil:
		case v.hasLostEntries && d.without != viewHasLostEntries:
			return viewHasLostEntries
		case v.done&d.all&^w.committed != 0 && d.without != falselyDone:
			return falselyDone
		case v.verified&d.all&^w.committed != 0 && d.without != falselyVerified:
			return falselyVerified
		}
	}
	return ""
}

// checkProgress continues from w without faults or bounds, always taking the action declared
// first, until all records are acknowledged and no member waits. No member stops waiting and no
// transaction times out, since that would hide a deadlock.
func (d *driver) checkProgress(w world) check {
	w.claims, w.checkpoints, w.faults = 0, 0, 0
	var path []world
	for !d.finishes[w] {
		if failed := d.checkSafety(&w); failed != "" {
			return failed
		}
		path = append(path, w)
		next := step{action: makeCheckpoint}
		d.scratch = d.possible(d.scratch[:0], &w)
		for _, s := range d.scratch {
			if s.action < next.action {
				next = s
			}
		}
		atRest := next.action == makeCheckpoint
		if atRest && w.acked|w.dropped&w.committed == d.all && w.members == [len(w.members)]member{} {
			break
		}
		if atRest || len(w.log) == math.MaxUint8 || len(path) > 2000 {
			return noProgress
		}
		d.take(&w, next)
	}
	for _, passed := range path {
		d.finishes[passed] = true
	}
	return ""
}

// result is the outcome of a search. If a check failed, trace is a shortest path to the failure.
type result struct {
	states int
	failed check
	trace  trace
}

type trace []step

func (t trace) String() string {
	var b strings.Builder
	for _, s := range t {
		fmt.Fprintf(&b, "\n%d: %s", s.who, actionNames[s.action])
		if slices.Contains([]action{deliver, makeCheckpoint, findDropped, drop}, s.action) {
			fmt.Fprintf(&b, " (%d)", s.arg)
		}
	}
	return b.String()
}

// search visits every state within the bounds, breadth first, until a check fails.
func (d *driver) search(withProgress bool) result {
	type origin struct {
		from int32
		by   step
	}
	seen, queue, origins := map[world]bool{{}: true}, []world{{}}, []origin{{}}
	var steps []step
	for i := int32(0); len(queue) > 0; i, queue = i+1, queue[1:] {
		w := &queue[0]
		failed := d.checkSafety(w)
		if withProgress {
			failed = cmp.Or(failed, d.checkProgress(*w))
		}
		if failed != "" {
			var t trace
			for at := i; at > 0; at = origins[at].from {
				t = append(t, origins[at].by)
			}
			slices.Reverse(t)
			return result{len(seen), failed, t}
		}
		steps = d.allowed(steps, w)
		for _, s := range steps {
			next := *w
			d.takeAndCount(&next, s)
			if w.claims == 0 && next.claims == 1 && s.who > 0 {
				continue // the members are alike, so the first to claim may be called 0
			}
			if !seen[next] {
				seen[next] = true
				queue, origins = append(queue, next), append(origins, origin{i, s})
			}
		}
	}
	return result{states: len(seen)}
}
