package claimlog

import "strings"

// A group drops a record at its delivery limit, and then moves past it. The record is found by its
// missing claim, unless a checkpoint has raised the floor over it. So a group has a
// verified offset in each partition: between its baseline and there, every offset is done or
// has no record. Members keep the floor at or below it.
//
// Kafka does not show whether the group has dropped a record or an operator has skipped it. But a dropped record was
// delivered at least twice. So a group also has a redelivered offset in each partition: no member has received a
// second delivery at or above it.
//
// A move makes Kafka forget which offsets above the new start were finished, so a move past one stuck record looks
// like a rewind. A group therefore has a forgotten offset too: its [Progress.Finished] before a move that an operator
// has confirmed. Kafka may report less until the group has caught up.

// offsetKind is a kind of offset that the log stores for each of a group's partitions. Checkpoints list those offsets as
// the floors of a pseudo-group, whose name is the kind followed by the group's. The digits are versions.
//
// Every release copies a pseudo-group like any other, so all of them can share a log. A new record version was
// rejected: it would stop every older reader of the topic, including other groups, and rule out a rollback.
type offsetKind string

const (
	verifiedOffsets    offsetKind = "\x00verified1\x00"
	redeliveredOffsets offsetKind = verifiedOffsets + "\x00redelivered1\x00"
	forgottenOffsets   offsetKind = verifiedOffsets + "\x00forgotten1\x00"
)

// offsetKinds lists a kind before any that is its prefix.
var offsetKinds = []offsetKind{redeliveredOffsets, forgottenOffsets, verifiedOffsets}

// groupIn returns the group that a checkpoint's group or pseudo-group belongs to.
func groupIn(name string) string {
	for _, kind := range offsetKinds {
		if group, isOfKind := strings.CutPrefix(name, string(kind)); isOfKind {
			return group
		}
	}
	return name
}

func (k offsetKind) nameFor(group string) string { return string(k) + group }

// record returns a record that raises a group's offsets of this kind.
func (k offsetKind) record(group string, generation int64, offsets map[Partition]int64) Record {
	done := Done{Generation: generation, Partitions: make(map[Partition]DoneOffsets, len(offsets))}
	for p, offset := range offsets {
		done.Partitions[p] = DoneOffsets{Floor: offset}
	}
	return Record{Checkpoint: map[string]Done{k.nameFor(group): done}}
}

// offsetOf returns one of a group's offsets in its current generation, or false if none is stored.
func (v *View) offsetOf(kind offsetKind, group string, p Partition) (int64, bool) {
	done := v.done[kind.nameFor(group)]
	offsets, ok := done.Partitions[p]
	if !ok || done.Generation != v.Generation(group) {
		return 0, false
	}
	return offsets.Floor, true
}

// VerifiedRecord returns a record that raises a group's verified offsets. The first for a partition
// in a generation is its baseline.
func VerifiedRecord(group string, generation int64, offsets map[Partition]int64) Record {
	return verifiedOffsets.record(group, generation, offsets)
}

// Verified returns the group's verified offset in a partition, or false if it has no baseline.
func (v *View) Verified(group string, p Partition) (int64, bool) {
	return v.offsetOf(verifiedOffsets, group, p)
}

// Gaps returns the offsets from the verified one up to end, exclusive, that are not done.
func (v *View) Gaps(group string, p Partition, end int64) Ranges {
	from, ok := v.Verified(group, p)
	if !ok || from >= end {
		return nil
	}
	all := Ranges{{from, end - 1}}
	return all.Without(v.Done(group, p, all))
}

// NextVerified returns how far, up to end, the verified offset may be raised if the offsets in empty
// have no record. It stops at an open claim, which may yet be aborted.
func (v *View) NextVerified(group string, p Partition, end int64, empty Ranges) int64 {
	if left := v.Gaps(group, p, end).Without(empty); len(left) > 0 {
		return left[0].First
	}
	return end
}

// AdvanceVerified is Advance, but forgets no gap that is still to be verified.
func (v *View) AdvanceVerified(group string, p Partition, to Progress) {
	verified, _ := v.Verified(group, p)
	v.Advance(group, p, Progress{Start: min(to.Start, verified), Finished: max(to.Start, to.Finished)})
}
