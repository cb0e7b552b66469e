package claimlog

import (
	"fmt"
	"maps"
	"slices"
)

// Rule is a safety rule of View. Tests disable each one to show that it is needed.
type Rule uint8

const (
	NoRule          Rule = iota
	WaitForOpen          // a claim waits for earlier ones that are open
	ReadToClaim          // a claim is validated only after everything before it is read
	ReadToEnd            // a new view is read to the end of the log first
	KeepOpen             // open claims are not deleted
	WriteCheckpoint      // a checkpoint holds everything that is done
)

// ValidateWithout is Validate with rule r disabled. It does not modify v.
func (v *View) ValidateWithout(r Rule, claim *Claim, producerID, offset int64) Validation {
	c := *v
	switch {
	case r == ReadToClaim && !v.IsNew(): // skipping ahead in a new view would disable ReadToEnd too
		c.SkipTo(offset + 1)
	case r == ReadToEnd:
		c.initialEnd = 0
	}
	res := c.Validate(claim, producerID, offset)
	if r == WaitForOpen {
		res.Waiting = false
	}
	return res
}

// CheckpointWithout is Checkpoint with rule r disabled. It does not modify v.
func (v *View) CheckpointWithout(r Rule) (done map[string]Done, deleteBelow int64) {
	c := *v
	if r == KeepOpen {
		c.open = nil
	}
	if r == WriteCheckpoint {
		c.done = nil
	}
	return c.Checkpoint()
}

// RedeliveredRecord returns the record that Log.NoteRedelivered writes.
func RedeliveredRecord(group string, below map[Partition]int64) Record {
	return redeliveredOffsets.record(group, 0, below)
}

// Redelivered returns the group's redelivered offset.
func (v *View) Redelivered(group string, p Partition) (int64, bool) {
	return v.offsetOf(redeliveredOffsets, group, p)
}

// ForgottenRecord returns the part that the records of MarkSkipped and MarkDropped have in common.
func ForgottenRecord(group string, to map[Partition]int64) Record {
	return forgottenOffsets.record(group, 0, to)
}

// Forgotten returns the group's forgotten offset.
func (v *View) Forgotten(group string, p Partition) (int64, bool) {
	return v.offsetOf(forgottenOffsets, group, p)
}

// NoteRecord returns the record that Log.Note writes.
func NoteRecord(group string, offsets map[Partition]Ranges) Record {
	return Record{Checkpoint: noteOf(group, 0, offsets)}
}

// Clone returns a view that knows the same, and can read on without changing v.
func (v *View) Clone() *View {
	c := *v
	c.done, c.open = maps.Clone(v.done), maps.Clone(v.open)
	for group, done := range c.done {
		done.Partitions = maps.Clone(done.Partitions)
		for p, offsets := range done.Partitions {
			offsets.Above = slices.Clone(offsets.Above)
			done.Partitions[p] = offsets
		}
		c.done[group] = done
	}
	for producer, claims := range c.open {
		c.open[producer] = slices.Clone(claims)
	}
	return &c
}

// Fingerprint is the same for two views only if they behave the same from now on.
func (v *View) Fingerprint() string {
	rest := *v
	rest.done, rest.open, rest.initialEnd = nil, nil, max(v.initialEnd, v.next)
	b := fmt.Append(Record{Checkpoint: v.done}.Encode(), rest)
	for _, producer := range slices.Sorted(maps.Keys(v.open)) {
		for _, o := range v.open[producer] {
			b = fmt.Appendf(b, " %d %d %x", producer, o.offset, Record{Claim: o.claim}.Encode())
		}
	}
	return string(b)
}
