package claimlog

import "strings"

// A group drops a record at its delivery limit, and then moves past it. The record is found by its
// missing claim, unless a checkpoint has raised the floor over it. So a group can have a
// verified offset in each partition: between its baseline and there, every offset is committed or
// has no record. Members that look for dropped records keep the floor at or below it.

// verifiedName is the name under which checkpoints list a group's verified offsets, as floors. Every
// release copies such an entry like another group's, so all of them can share a log. The digit is
// the version of this convention.
//
// A new record version was rejected: it would stop every older reader of the topic, including other
// groups, and rule out a rollback. The price is that a member without DeadLetterDropped still raises the
// floor over gaps. That shows as a floor above the verified offset, and is reported.
func verifiedName(group string) string { return "\x00verified1\x00" + group }

// isVerifiedName reports whether a name in a checkpoint came from verifiedName, and so is not a group's.
func isVerifiedName(name string) bool { return strings.HasPrefix(name, verifiedName("")) }

// VerifiedRecord returns a record that raises a group's verified offsets. The first for a partition
// in a generation is its baseline.
func VerifiedRecord(group string, generation int64, offsets map[Partition]int64) Record {
	done := Done{Generation: generation, Partitions: make(map[Partition]DoneOffsets, len(offsets))}
	for p, offset := range offsets {
		done.Partitions[p] = DoneOffsets{Floor: offset}
	}
	return Record{Checkpoint: map[string]Done{verifiedName(group): done}}
}

// onlyVerifies reports whether r came from VerifiedRecord, and so does nothing to trim the log.
func (r Record) onlyVerifies() bool {
	for name := range r.Checkpoint {
		if !isVerifiedName(name) {
			return false
		}
	}
	return len(r.Checkpoint) > 0 && r.Covers == 0
}

// Verified returns the group's verified offset in a partition, or false if it has no baseline.
func (v *View) Verified(group string, p Partition) (int64, bool) {
	done := v.done[verifiedName(group)]
	offsets, ok := done.Partitions[p]
	if !ok || done.Generation != v.Generation(group) {
		return 0, false
	}
	return offsets.Floor, true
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
