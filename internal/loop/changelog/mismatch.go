package changelog

import (
	"errors"
	"fmt"
	"time"
)

// ErrMismatch is state.ErrMismatch.
var ErrMismatch = errors.New("the changelog does not belong to the group's offsets")

// mismatchError wraps ErrMismatch with what an operator needs to end it.
type mismatchError struct {
	reason  string // what differs, and the likely cause
	remedy  string // what the operator should do
	resetTo int64  // the group offset with which the check would pass, or -1
}

func (e *mismatchError) Error() string {
	return fmt.Sprintf("%v: %s; %s", ErrMismatch, e.reason, e.remedy)
}
func (*mismatchError) Unwrap() error { return ErrMismatch }

// The remedies of a mismatchError, and their parts.
const (
	orAccept      = "; or start once with state.AcceptOffsets to continue as things are, although records may then be missing or count twice"
	remedyRebuild = toRebuild + orAccept
	// The old group would apply each replayed dead letter twice: once as the original, and once as the copy that is tagged for it.
	toRebuild = "to rebuild the table, run the loop with a new group and a new changelog, " +
		`which repeats all output, and needs an input that is whole and has never gained partitions (see "Rebuild a table" in docs/state.md)`
	remedyReset = "to continue where the table is, reset this partition's offset to %d if the input still has it, " +
		"which repeats any output of later records (\"ktxn check --changelog\" lists all partitions)" + orAccept
	remedyResetAndAccept = "to continue where the table is, reset this partition's offset to %d, and start once with state.AcceptOffsets"
	remedyGrown          = "keys have probably moved to other partitions: see \"Add partitions\" in docs/state.md"

	remedyMirror = "after a failover to a mirror that keeps offsets, reset this partition's offset to %d, and only then start once with " +
		"state.AcceptOffsets; MirrorMaker 2 changes offsets, so do not use that offset there" + seeFailover +
		"; if the topic was recreated, start once with state.AcceptOffsets to keep the values; or, " + toRebuild
	remedyMirrorWithoutOffset = toRebuild + "; after a failover, only a rebuild gives exact values" + seeFailover + orAccept
	seeFailover               = ` (see "Fail over a table to a mirror" in docs/runbooks.md)`
)

// inputGrew returns the error for an input topic whose number of partitions has changed.
func inputGrew(from, to input) error {
	return &mismatchError{
		fmt.Sprintf("the input has %d partitions instead of %d", to.partitions, from.partitions),
		remedyGrown + "; once the values are moved, start once with state.AcceptOffsets", -1,
	}
}

// WentBack returns the error for an input that kgo reads again from an earlier offset, without a known truncation.
func WentBack(from, to int64) error {
	return &mismatchError{
		fmt.Sprintf("the input does not have offset %d, and reading on from offset %d could apply records twice", from, to),
		"reset this partition's offset to the first record that the table lacks, and start once with state.AcceptOffsets", -1,
	}
}

// OutOfRange returns the error for an input that does not have the offset at which the table continues.
func OutOfRange(offset int64) error {
	return &mismatchError{
		fmt.Sprintf("the input does not have offset %d, so reading on would skip records that the table lacks, or could apply records twice", offset),
		"if retention has deleted it, start once with state.AcceptOffsets to continue without those records; " +
			"if it is beyond the input's end, first reset this partition's offset to the first record that the table lacks", -1,
	}
}

// isInFuture reports whether a horizon is later than now. Each value that is written until then would expire immediately.
func isInFuture(horizon int64) bool { return horizon > time.Now().UnixMilli() }

// clockWasAhead returns the error for a horizon that is in the future.
func clockWasAhead(horizon int64) error {
	return &mismatchError{
		fmt.Sprintf("all values until %s count as expired, so a member's clock was ahead or this one's is behind", time.UnixMilli(horizon).UTC().Format(time.RFC3339)),
		"correct the clocks, and start once with state.AcceptOffsets, which brings the values back", -1,
	}
}

// evidence is what a restore has found, and the checkpoints with which it compares that.
type evidence struct {
	// found describes the present: the input topic, the group's offset and the restored values.
	found checkpoint
	// committed is the checkpoint in the metadata of the group's offset, or nil.
	committed *checkpoint
	// logged is the last checkpoint that the restore has read in the changelog, or nil.
	logged *checkpoint
	// loggedAt is the timestamp of the record whose header has logged.
	loggedAt time.Time
	// deletedBefore is the time in Unix milliseconds before which retention may have deleted records. It is 0 unless
	// [restore.allowForRetention] has found that the log's start has moved.
	deletedBefore int64
}

// expected returns the checkpoint that the restored table must match, or nil if there is none.
func (e *evidence) expected() *checkpoint {
	if e.committed != nil {
		return e.committed
	}
	return e.logged
}

// hasValuesOf reports whether the restored values are those of c, apart from what retention has deleted. It is false
// if c is nil.
func (e *evidence) hasValuesOf(c *checkpoint) bool {
	return c != nil && (c.Digest == e.found.Digest || e.retentionExplains(c))
}

// mismatch returns the first difference between what was found and the expected checkpoint, or nil if the table belongs
// to the group's offset.
func (e *evidence) mismatch() error {
	want := e.expected()
	found := e.found
	switch {
	case want == nil && found.Keys == 0:
		return nil
	case want == nil:
		return &mismatchError{"it has values, but no loop has left a checkpoint", "check its name" + orAccept, -1}
	case want.isOtherTopic(found.input):
		return e.otherTopic(want)
	case want.partitions != found.partitions:
		return inputGrew(want.input, found.input)
	case isInFuture(want.Horizon):
		return clockWasAhead(want.Horizon)
	case !e.hasValuesOf(want):
		cause := "it has lost records or has another writer"
		if found.Keys == 0 {
			cause = "it was emptied or recreated, or its name is wrong"
		}
		return e.advise(fmt.Sprintf("its values differ from those that were committed at offset %d (%d keys now, %d then), so %s", want.offset, found.Keys, want.Keys, cause))
	case want.offset != found.offset && e.committed == nil:
		return e.advise(found.describe() + ", so its offset was reset or has expired, or the changelog is another group's")
	case want.offset != found.offset:
		return e.advise(found.describe() + ", so a member has run without the table")
	case want.gapsSum != found.gapsSum:
		return e.advise("the records that were committed past gaps have changed, so the offset was reset or a member has run without the table")
	}
	return nil
}

// otherTopic returns the error for a checkpoint that names another topic ID. A mirror's copy of the input has another
// ID too, and there the group's offset is copied independently of the changelog. Accepting that offset would apply the
// records between it and the checkpoint twice, or never.
//
// resetTo stays -1: a reset alone does not end this mismatch, and only the operator knows whether offsets were kept.
func (e *evidence) otherTopic(want *checkpoint) error {
	const cause = "the input topic was recreated, or this cluster is a mirror"
	group := "the group has no offset here"
	if e.found.offset >= 0 {
		group = fmt.Sprint("the group's offset here is ", e.found.offset)
	}
	hasRecordsPastOffset := want.gapsSum != 0
	if hasRecordsPastOffset || !e.hasValuesOf(want) {
		reason := fmt.Sprintf("%s: no offset fits the values, and %s", cause, group)
		return &mismatchError{reason, remedyMirrorWithoutOffset, -1}
	}
	reason := fmt.Sprintf("%s: the values belong to offset %d of the original topic, and %s", cause, want.offset, group)
	return &mismatchError{reason, fmt.Sprintf(remedyMirror, want.offset), -1}
}

// describe says where the group is, for the reason of a mismatch.
func (p place) describe() string {
	if p.offset < 0 {
		return "the group has committed nothing"
	}
	return fmt.Sprint("the group is at offset ", p.offset)
}

// advise returns a mismatch with the given reason, and the mildest remedy. For that, it looks for an offset that fits
// the table. A reset erases the committed checkpoint and any gaps, so the check then passes only at the offset of the
// logged checkpoint.
func (e *evidence) advise(reason string) error {
	logged, committed := e.logged, e.committed
	switch {
	case e.wouldPassAtLoggedOffset():
		return &mismatchError{reason, fmt.Sprintf(remedyReset, logged.offset), logged.offset}
	case e.hasValuesOf(committed) && committed.gapsSum == 0:
		return &mismatchError{reason, fmt.Sprintf(remedyResetAndAccept, committed.offset), -1}
	}
	return &mismatchError{reason, remedyRebuild, -1}
}

// wouldPassAtLoggedOffset reports whether the check would pass after the group is reset to the offset of the logged
// checkpoint.
func (e *evidence) wouldPassAtLoggedOffset() bool {
	logged := e.logged
	if logged == nil || logged.gapsSum != 0 || logged.input != e.found.input {
		return false
	}
	// The restore has skipped the values that have expired since the last write, so it cannot compute the digest at
	// the logged horizon. A match with the committed checkpoint then stands in.
	hasOtherHorizon := logged.Horizon != e.found.Horizon
	return e.hasValuesOf(logged) || hasOtherHorizon && e.hasValuesOf(e.committed)
}
