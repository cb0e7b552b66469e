package claimlog_test

import (
	"math/bits"
	"strings"
)

// This file has the states of the driver and the steps between them. The members call a View as
// Log and shareconsumer do, but each request and each response is a step of its own.

// world is a share group with its claim log, its members and their coordinator.
type world struct {
	log      string         // an entryID for each offset; 0 where the entry is deleted
	views    [3]*frozenView // of the members; nil before the first read
	members  [3]member
	trimmers [2]trimmer
	start    uint8 // of the log

	acked, committed, twice recordSet
	dropped                 recordSet // by the group, at the delivery limit

	claims, checkpoints, faults uint8 // how much of the bounds is used
}

// member is a worker, and what the brokers know of it. Its index is its producer ID.
type member struct {
	phase  phase
	held   recordSet // what it was given; it does not notice when a lock expires
	offset uint8     // of its claim, during validation

	locked recordSet
	txn    txnState
	output recordSet // of the ongoing transaction
	// commitSent says that an EndTxn(commit) with the current epoch is in the network. It outlasts a
	// crash, and may arrive at any time and any number of times until the epoch is bumped.
	commitSent bool
}

type phase uint8

const (
	idle           phase = iota
	validatedFirst       // only with validatesBeforeClaim
	validating           // the claim is in the log
	committing           // EndTxn(commit) was sent
	confirmed            // the success response is in flight
	aborting             // by EndTxn(abort) or InitProducerId
)

// txnState is the coordinator's. In the last two the marker is still to be written.
type txnState uint8

const (
	noTxn txnState = iota
	ongoing
	prepareCommit
	prepareAbort
)

// trimmer is the remaining work of a Trim call. Its requests may arrive after the member has
// crashed.
type trimmer struct {
	checkpoint  entryID
	deleteBelow uint8
}

type action uint8

const (
	// These actions alone must finish all records.
	acknowledge action = iota
	skipDone
	commitArrives
	writeMarker
	abort
	writeCheckpoint
	deleteRecords
	beginView
	replaceView
	read
	sendCommit
	findDuplicate
	writeClaim
	freeLock
	chooseBaseline
	deliver
	findDropped
	// These are no faults, but nothing may depend on them.
	makeCheckpoint
	verify
	// These are faults.
	drop
	expireLock
	timeOut
	stopWaiting
	loseResponse
	loseAck
	crash
	actions // their number
)

var actionNames = [actions]string{
	acknowledge: "member acknowledges after its commit", skipDone: "member acknowledges what the log has as done",
	commitArrives: "EndTxn(commit) arrives", writeMarker: "marker is written", abort: "member aborts or initializes",
	writeCheckpoint: "trimmer writes its checkpoint", deleteRecords: "trimmer deletes",
	beginView: "member begins a view", replaceView: "member finds its view lost", read: "member reads",
	sendCommit: "member sends EndTxn(commit)", findDuplicate: "member finds a duplicate", writeClaim: "member claims",
	freeLock: "locks of forgotten records expire", deliver: "record is delivered", makeCheckpoint: "member makes a checkpoint",
	chooseBaseline: "member chooses a baseline", findDropped: "member finds a dropped record",
	verify: "member raises the verified offsets", drop: "group drops a record",
	expireLock: "locks expire", timeOut: "transaction times out", stopWaiting: "member stops waiting",
	loseResponse: "outcome of the commit is unknown", loseAck: "acknowledgement is lost", crash: "member crashes",
}

// step is an action of a member or trimmer. For deliver, drop and findDropped,
// arg is the record. For makeCheckpoint it
// limits the start offsets that the brokers report, since they advance them lazily.
type step struct {
	action   action
	who, arg uint8
}

// possible appends the steps that can happen in w, whatever is left of the bounds.
func (d *driver) possible(steps []step, w *world) []step {
	free := d.all &^ w.acked &^ w.dropped
	for _, m := range w.members {
		free &^= m.locked
	}
	for who := range d.members {
		for set := d.memberActions(w, who); set != 0; set &= set - 1 {
			steps = append(steps, step{action(bits.TrailingZeros32(set)), who, 0})
		}
		for set := free; set != 0 && w.members[who].phase == idle && d.mayFetch(w, who); set &= set - 1 {
			steps = append(steps, step{deliver, who, uint8(bits.TrailingZeros8(uint8(set)))})
		}
		if d.drops {
			steps = d.dropSteps(steps, w, who)
		}
		if len(w.log) > int(w.start) && w.hasFreeTrimmer() {
			starts := d.startOffsets(w, perPartition)
			for limit := range max(starts[0], starts[1]) + 1 {
				steps = append(steps, step{makeCheckpoint, who, uint8(limit)})
			}
		}
	}
	for who, t := range w.trimmers {
		switch {
		case t.deleteBelow > 0 && (t.checkpoint == 0 || d.mistake == deletesFirst):
			steps = append(steps, step{deleteRecords, uint8(who), 0})
		case t.checkpoint != 0:
			steps = append(steps, step{writeCheckpoint, uint8(who), 0})
		}
	}
	return steps
}

// memberActions returns a bit for each action without an argument that is possible for a member.
func (d *driver) memberActions(w *world, who uint8) uint32 {
	when := func(a action, possible bool) uint32 {
		if possible {
			return 1 << a
		}
		return 0
	}
	m, v := w.members[who], w.views[who]
	set := when(commitArrives, m.commitSent && m.txn == ongoing) |
		when(writeMarker, m.txn >= prepareCommit) |
		when(freeLock, m.locked&^m.held != 0) |
		when(expireLock, m.locked&m.held != 0) |
		when(timeOut, m.txn == ongoing) |
		when(crash, m.held != 0 || v != nil)
	lost := v != nil && v.next < int(w.start)
	set |= when(beginView, v == nil) | when(replaceView, lost) | when(read, v != nil && !lost && v.next < len(w.log))
	switch m.phase {
	case idle, validatedFirst:
		// A member may also claim what is done: Poll can return a record before the log is read.
		set |= when(writeClaim, m.held != 0 && m.txn == noTxn) | when(skipDone, v != nil && m.held&v.done != 0 && d.mistake != neverSkips)
	case validating:
		set |= 1 << stopWaiting
		if v != nil {
			j := d.validate(v, ownClaim{m.held, who, m.offset})
			set |= when(sendCommit, j.MayCommit()) | when(findDuplicate, len(j.Done) > 0)
		}
	case committing:
		set |= 1 << loseResponse
	case confirmed:
		set |= 1<<acknowledge | 1<<loseResponse | 1<<loseAck
	case aborting:
		set |= 1 << abort
	}
	return set
}

// take changes w by a step that is possible.
func (d *driver) take(w *world, s step) {
	m := &w.members[s.who]
	switch s.action {
	case deliver:
		m.held |= 1 << s.arg
		m.locked |= 1 << s.arg
	case writeClaim:
		d.claim(w, s.who)
	case beginView, replaceView, read:
		d.read(w, s.who)
	case sendCommit:
		m.sendCommit()
		if d.mistake == acksBeforeCommit {
			w.acknowledge(m, m.held)
		}
	case commitArrives:
		w.twice |= w.committed & m.output
		w.committed |= m.output
		m.txn, m.output, m.commitSent = prepareCommit, 0, d.mistake == keepsEpoch
		if m.phase == committing {
			m.phase = confirmed
		}
	case writeMarker:
		w.append(d.idOf(logEntry{producer: int64(s.who), commit: m.txn == prepareCommit}))
		m.txn = noTxn
	case acknowledge:
		w.acknowledge(m, m.held)
		m.phase = idle
	case skipDone:
		w.acknowledge(m, m.held&w.views[s.who].done)
	case findDuplicate, stopWaiting:
		m.leaveTxn()
	case abort, timeOut:
		if m.txn == ongoing {
			m.txn, m.output = prepareAbort, 0
		}
		m.commitSent = false
		if m.phase != validating { // else the member finds out when its commit is rejected
			m.phase = idle
		}
	case loseResponse:
		if d.mistake == acksUnknownOutcome {
			w.acknowledge(m, m.held)
		}
		m.leaveTxn()
	case loseAck:
		m.phase, m.held = idle, 0
	case crash:
		m.held, w.views[s.who] = 0, nil
		m.leaveTxn()
	case freeLock:
		m.locked &= m.held
	case expireLock:
		m.locked = 0
	case makeCheckpoint:
		d.checkpoint(w, s)
	case drop, findDropped, chooseBaseline, verify:
		d.takeDropStep(w, s)
	case writeCheckpoint:
		t := &w.trimmers[s.who]
		if d.mistake == deletesToCheckpoint {
			t.deleteBelow = uint8(len(w.log))
		}
		w.append(t.checkpoint)
		t.checkpoint = 0
	case deleteRecords:
		t := &w.trimmers[s.who]
		w.start, t.deleteBelow = max(w.start, t.deleteBelow), 0
		w.log = strings.Repeat("\x00", int(w.start)) + w.log[w.start:]
	}
}

func (w *world) append(id entryID) { w.log += string([]byte{id}) }

// acknowledge takes effect only for the records whose lock the member still has.
func (w *world) acknowledge(m *member, records recordSet) {
	w.acked |= records & m.locked
	m.locked &^= records
	m.held &^= records
}

func (d *driver) startOffsets(w *world, limit int) (starts startOffsets) {
	for i := range starts {
		starts[i] = min(limit, bits.TrailingZeros8(^uint8((w.acked|w.dropped|d.empty)>>(i*perPartition))))
	}
	return starts
}

func (m *member) sendCommit() {
	m.phase, m.offset = idle, 0 // rejected, if the transaction has timed out
	if m.txn == ongoing {
		m.phase, m.commitSent = committing, true
	}
}

func (m *member) leaveTxn() {
	m.phase, m.offset = idle, 0
	if m.txn == ongoing {
		m.phase = aborting
	}
}

func (d *driver) claim(w *world, who uint8) {
	m, end := &w.members[who], len(w.log)
	if d.mistake == validatesBeforeClaim && m.phase == idle {
		if d.validate(d.skipTo(d.readToEnd(w, who), end+1), ownClaim{m.held, who, uint8(end)}).MayCommit() {
			m.phase = validatedFirst
		}
		return
	}
	w.append(d.claimEntry(who, m.held))
	m.phase, m.offset, m.txn, m.output = validating, uint8(end), ongoing, m.held
	switch d.mistake {
	case validatesBeforeClaim:
		m.sendCommit()
	case beginsAtOwnClaim:
		w.views[who] = d.newView(end, end+1)
	}
}

// read makes a member read one entry, or begin a view if it has no usable one.
func (d *driver) read(w *world, who uint8) {
	v, start, end := w.views[who], int(w.start), len(w.log)
	switch {
	case v == nil && d.mistake == beginsAtEnd:
		v = d.newView(end, end)
	case v != nil && v.next < start && d.mistake == ignoresLostView:
		v = d.skipTo(v, start)
	case v == nil || v.next < start:
		v = d.newView(start, end)
	case d.overlooks(who, d.entries[w.log[v.next]]):
		v = d.skipTo(v, v.next+1)
	default:
		v = d.apply(v, w.log[v.next])
	}
	w.views[who] = v
}

func (d *driver) overlooks(who uint8, e logEntry) bool {
	return d.mistake == ignoresOwnClaims && e.producer == int64(who) ||
		d.mistake == ignoresAbortMarkers && e.value == "" && !e.commit
}

func (d *driver) readToEnd(w *world, who uint8) *frozenView {
	for w.views[who] == nil || w.views[who].next < len(w.log) {
		d.read(w, who)
	}
	return w.views[who]
}

// checkpoint does what Log.Trim does before it writes.
func (d *driver) checkpoint(w *world, s step) {
	starts := d.startOffsets(w, int(s.arg))
	if d.mistake == foldsTooFar {
		starts[0]++
	}
	f := d.fold(d.readToEnd(w, s.who), starts)
	if d.mistake == writesNoCheckpoint {
		f.trimmer.checkpoint = 0
	}
	w.views[s.who] = f.view
	w.addTrimmer(f.trimmer)
}

func (w *world) hasFreeTrimmer() bool {
	return w.trimmers[0] == trimmer{} || w.trimmers[1] == trimmer{}
}

func (w *world) addTrimmer(t trimmer) {
	if w.trimmers[0] == (trimmer{}) {
		w.trimmers[0] = t
	} else {
		w.trimmers[1] = t
	}
}
