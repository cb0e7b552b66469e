package claimlog_test

import "github.com/ktxn/ktxn/internal/share/claimlog"

// This file has the driver's steps for records that the group drops. A member that finds one holds it
// without a lock and commits it like any other, whether as output or as a dead letter.

func (d *driver) mayFetch(w *world, who uint8) bool {
	return !d.drops || d.mistake == fetchesBeforeBaseline || w.views[who] != nil && w.views[who].hasBaseline
}

// dropSteps appends a member's possible steps. Each begins by querying the group's start offsets and
// then reading the log to its end.
func (d *driver) dropSteps(steps []step, w *world, who uint8) []step {
	m := w.members[who]
	for i := range uint8(len(inputs) * perPartition) {
		// The last delivery's lock is lost, whether or not the member notices.
		if m.locked&(1<<i) != 0 {
			steps = append(steps, step{drop, who, i})
		}
	}
	if m.phase != idle {
		return steps
	}
	if v := w.views[who]; v == nil || !v.hasBaseline {
		if w.trimmers == [2]trimmer{} || w.trimmers[1] == (trimmer{}) && d.members > 1 && !d.hasBaseline(w) {
			steps = append(steps, step{chooseBaseline, who, 0})
		}
		return steps
	}
	if w.hasFreeTrimmer() {
		steps = append(steps, step{verify, who, 0})
	}
	if w.dropped&^m.held == 0 || d.mistake == neverLooks {
		return steps
	}
	ahead := *w
	v := d.readToEnd(&ahead, who).view
	for i, start := range d.startOffsets(w, perPartition) {
		for _, r := range v.Gaps("g", inputs[i], int64(start)) {
			for offset := r.First; offset <= r.Last; offset++ {
				if record := uint8(i*perPartition) + uint8(offset); (d.all&^m.held)&(1<<record) != 0 {
					steps = append(steps, step{findDropped, who, record})
				}
			}
		}
	}
	return steps
}

func (d *driver) hasBaseline(w *world) bool {
	ahead := *w
	return d.readToEnd(&ahead, 0).hasBaseline
}

func (d *driver) takeDropStep(w *world, s step) {
	m := &w.members[s.who]
	if s.action == drop {
		w.dropped |= 1 << s.arg
		m.locked &^= 1 << s.arg
		return
	}
	starts, f := d.startOffsets(w, perPartition), d.readToEnd(w, s.who)
	offsets := make(map[claimlog.Partition]int64)
	switch {
	case s.action == findDropped:
		m.held |= 1 << s.arg
		return
	case s.action == verify:
		for i, p := range inputs {
			offsets[p] = f.view.NextVerified("g", p, int64(starts[i]), d.seenEmpty(f, p))
		}
	case f.hasBaseline && d.mistake != replacesBaseline:
		return
	default:
		for i, p := range inputs {
			offsets[p] = int64(starts[i])
		}
	}
	// The record may arrive after the member has crashed.
	w.addTrimmer(trimmer{checkpoint: d.idOf(logEntry{producer: -1, value: string(claimlog.VerifiedRecord("g", 0, offsets).Encode())})})
}

// seenEmpty returns the offsets in which a member that reads the partition finds no record.
func (d *driver) seenEmpty(f *frozenView, p claimlog.Partition) claimlog.Ranges {
	all := claimlog.Ranges{{First: 0, Last: perPartition - 1}}
	empty := (^d.all).claim().Records[p]
	switch d.mistake {
	case verifiesUnread:
		return all
	case verifiesOpenClaims:
		for _, r := range f.view.Claimed("g", p, all) {
			empty.Add(r)
		}
	}
	return empty
}
