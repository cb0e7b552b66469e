package repairsim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/markerloss"
)

// The owners of transactional IDs, besides the kinds of loop.
const (
	ownerSession  = "session"
	ownerPool     = "pool"
	ownerNeighbor = "neighbor"
)

func (w *world) ownerOf(id string) string {
	switch {
	case strings.HasPrefix(id, poolPrefix):
		return ownerPool
	case strings.HasPrefix(id, "app/"):
		return ownerSession
	case strings.HasPrefix(id, "other/"):
		return ownerNeighbor
	}
	return string(w.loop)
}

func (w *world) losses() []markerloss.Loss { return door.Of(w.cluster).LostMarkers() }

func (w *world) hasLoss() bool { return len(w.losses()) > 0 }

// isWrong reports whether a marker has given records the wrong outcome. A batch that follows a lost commit is a later
// transaction's, and that has been aborted.
func isWrong(l markerloss.Loss) bool {
	return !l.IsOpen() && (!l.IsRepaired() || l.HasLateBatch && l.Lost.Commit)
}

func (w *world) hasWrongMarker() bool { return slices.ContainsFunc(w.losses(), isWrong) }

// repairWithin is how long the background checks get, which run every 10 s.
const repairWithin = 65 * time.Second

// finishLossy gives every ID another transaction, requires that each lost marker is repaired or is a documented
// case, and compares what consumers see.
func (w *world) finishLossy() {
	w.stopFaults()
	w.awaitPool()
	for len(w.neighbors) > 0 {
		w.neighborEnds()
	}
	if w.oneIn(2) { // so that the background checks come first
		w.idle(21 * time.Second)
	}
	w.writeOnceMore()
	if !slices.ContainsFunc(w.members, (*member).isRunning) {
		w.startMember()
	}
	w.feedLoop()
	w.idle(repairWithin)
	automatic := w.losses()
	for slices.ContainsFunc(w.losses(), markerloss.Loss.IsOpen) {
		w.repairManually()
		w.idle(15 * time.Second)
	}
	for _, wr := range w.writers {
		require.True(w, w.canCommit(wr), "stall: %s cannot commit", wr.id)
	}
	for w.stopMember() { // the next one shows whether the loop's offsets are right
		w.idle(time.Second)
	}
	w.startMember()
	w.idle(15 * time.Second)
	w.compareExcept(w.harmedIDs())
	w.countRepairs(automatic)
}

// writeOnceMore ends what is open, and lets another transaction of each ID decide what has not been repaired.
func (w *world) writeOnceMore() {
	for _, wr := range w.writers {
		if wr.isOpen() {
			w.conclude(wr, w.oneIn(2))
		}
		if w.begin(wr) && w.write(wr) && w.write(wr) && (!w.offsets || w.send(wr, place{w.pickGroup(), w.newSlot()}, w.next())) {
			w.conclude(wr, w.oneIn(2))
		}
	}
	for _, zombie := range w.zombies {
		if zombie.isOpen() {
			w.end(zombie, false)
		}
	}
	w.usePool()
	w.awaitPool()
}

// repairManually writes the markers that are still missing, as an operator would.
func (w *world) repairManually() {
	leaders, open := w.leaders(), slices.DeleteFunc(w.losses(), func(l markerloss.Loss) bool { return !l.IsOpen() })
	for _, l := range open {
		w.requireCase(l)
	}
	for _, l := range open {
		at := slices.IndexFunc(leaders, func(at leader) bool { return at.topicPartition == topicPartition{l.Topic, l.Partition} })
		req := kmsg.NewPtrWriteTxnMarkersRequest()
		req.Markers = []kmsg.WriteTxnMarkersRequestMarker{{
			ProducerID: l.ProducerID, ProducerEpoch: l.ProducerEpoch, Committed: l.Lost.Commit,
			Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: l.Topic, Partitions: []int32{l.Partition}}},
		}}
		for _, later := range open { // the leader rejects an earlier epoch than the last that has written
			if later.ProducerID == l.ProducerID {
				req.Markers[0].ProducerEpoch = max(req.Markers[0].ProducerEpoch, later.ProducerEpoch)
			}
		}
		resp, err := req.RequestWith(w.ctx(), w.admin.Broker(int(leaders[at].node)))
		require.NoError(w, err)
		require.Equal(w, []int16{0}, faultnet.ErrorCodes(resp))
	}
}

// requireCase fails unless the docs list l as beyond repair, and names the case.
func (w *world) requireCase(l markerloss.Loss) {
	name := w.caseOf(l)
	require.NotEmpty(w, name, "not repaired, and not a documented case: %s", w.describeLoss(l))
	w.Logf("%s: %s", name, w.describeLoss(l))
	w.events.add("case: "+name, 1)
}

func (w *world) describeLoss(l markerloss.Loss) string {
	marker := func(m markerloss.Marker) string {
		return fmt.Sprintf("the %s at %.3fs", map[bool]string{true: "commit", false: "abort"}[m.Commit], m.At.Sub(w.began).Seconds())
	}
	text := fmt.Sprintf("%s of %s, epoch %d, is lost in %s/%d", marker(l.Lost), l.Lost.TransactionalID, l.ProducerEpoch, l.Topic, l.Partition)
	if l.IsOpen() {
		return text + ", and stays open"
	}
	return text + ", and is decided by " + marker(l.Decider)
}

// harmedIDs returns the IDs whose data may be wrong, because a documented case has given one of their transactions
// the wrong marker. In a group, the repair may allow a wrong marker that changes no offset.
func (w *world) harmedIDs() (ids []string) {
	for _, l := range w.losses() {
		if isWrong(l) && (l.Topic != offsetsTopic || w.caseOf(l) != "") {
			w.requireCase(l)
			ids = append(ids, l.Lost.TransactionalID)
		}
	}
	return ids
}

// compareExcept requires that consumers see exactly what was committed, except by the given IDs.
func (w *world) compareExcept(harmed []string) {
	inputs, skipped := w.inputs, make(map[string]bool)
	if slices.ContainsFunc(harmed, func(id string) bool { return w.ownerOf(id) == string(w.loop) }) {
		for _, value := range inputs {
			skipped[value] = true
		}
		inputs = nil
	}
	visible, stored := w.settle(inputs), w.committedOffsets()
	values, offsets := w.expected(visible, stored)
	for _, t := range w.txns {
		if slices.ContainsFunc(harmed, func(id string) bool { return strings.HasPrefix(id, t.id) }) {
			for _, value := range t.values {
				skipped[value] = true
			}
			for at := range t.offsets {
				delete(offsets, at)
				delete(stored, at)
			}
		}
	}
	isSkipped := func(value string) bool { return skipped[value] }
	var wrong []string
	for _, l := range w.losses() {
		if isWrong(l) {
			wrong = append(wrong, w.describeLoss(l))
		}
	}
	require.ElementsMatch(w, slices.DeleteFunc(values, isSkipped), slices.DeleteFunc(visible, isSkipped), "changed data: A is what was committed, B what consumers see; %q", wrong)
	require.Equal(w, offsets, stored, "changed offsets; %q", wrong)
	w.events.add(eventLoopOutput, len(inputs))
}

func (w *world) countRepairs(losses []markerloss.Loss) {
	repaired := slices.DeleteFunc(slices.Clone(losses), func(l markerloss.Loss) bool { return !l.IsRepaired() })
	for _, l := range repaired {
		w.events.add(eventRepairedFor(w.ownerOf(l.Lost.TransactionalID)), 1)
		if l.HasLateBatch {
			w.events.add(eventLateBatch, 1)
		}
	}
	if len(losses) > 0 && len(repaired) == len(losses) {
		w.events.add(eventExact, 1)
	}
}
