package claimlog

// Progress says how far a group has come in a partition.
type Progress struct {
	// Start is the first offset that the group still has to deliver. Records below are never
	// delivered again, unless somebody resets the group's offsets. Brokers move it late: the
	// last acknowledgements do not show in it.
	Start int64
	// Finished is Start and the number of offsets behind it that are acknowledged. It never
	// falls, unless the group is reset.
	Finished int64
}

// Came notes how far a group has come.
func (v *View) Came(group string, p Partition, to Progress) {
	done := v.done[group]
	v.learn(group, Done{Generation: done.Generation, Partitions: map[Partition]DoneOffsets{p: {Floor: to.Start, Finished: to.Finished}}})
}

// Unclaimed returns how many offsets a group has passed since Came was last called, if it begins
// at start now, and on how many of these nobody had a claim.
func (v *View) Unclaimed(group string, p Partition, start int64) (passed, unclaimed int64) {
	known := v.done[group].Partitions[p]
	if known.Floor == 0 || start <= known.Floor {
		return 0, 0
	}
	passed = start - known.Floor
	unclaimed = passed
	for _, r := range known.Above.Common(Ranges{{known.Floor, start - 1}}) {
		unclaimed -= r.Last - r.First + 1
	}
	return passed, unclaimed
}

// LastDone returns the last offset of a partition that is done, and -1 if there is none.
func (v *View) LastDone(group string, p Partition) int64 {
	known := v.done[group].Partitions[p]
	if n := len(known.Above); n > 0 {
		return known.Above[n-1].Last
	}
	return known.Floor - 1
}

// WasReset reports whether a group that is at now has gone back to records that are done for good.
// known is false if the group knows nothing of the partition, as after somebody has deleted it.
func (v *View) WasReset(group string, p Partition, now Progress, known bool) bool {
	had := v.done[group].Partitions[p]
	if !known {
		return had.Finished > 0 || len(had.Above) > 0
	}
	// After a reset nothing behind the start is acknowledged. Otherwise the number of those may
	// look too small for a moment.
	return now.Start < had.Floor || now.Finished <= now.Start && now.Finished < had.Finished
}
