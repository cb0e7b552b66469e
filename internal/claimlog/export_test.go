package claimlog

import (
	"fmt"
	"maps"
	"slices"
)

// The rules that a test can have a view break.
const (
	NoRule          = noRule
	WaitForOpen     = waitForOpen
	ReadToClaim     = readToClaim
	ReadToEnd       = readToEnd
	KeepOpen        = keepOpen
	WriteCheckpoint = writeCheckpoint
)

// Rule is one of these.
type Rule = rule

// Break has the view break a rule.
func (v *View) Break(r Rule) *View {
	v.broken = r
	return v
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
	rest.done, rest.open, rest.behind = nil, nil, max(v.behind, v.next)
	b := fmt.Append(Record{Checkpoint: v.done}.Encode(), rest)
	for _, producer := range slices.Sorted(maps.Keys(v.open)) {
		for _, o := range v.open[producer] {
			b = fmt.Appendf(b, " %d %d %x", producer, o.offset, Record{Claim: o.claim}.Encode())
		}
	}
	return string(b)
}
