package claimlog

// Progress says how far a group has come in a partition.
type Progress struct {
	// Start is the first offset that the group still has to deliver. Records below are never
	// delivered again, unless somebody resets the group's offsets. Brokers move it late: the
	// last acknowledgements do not show in it. It is -1 until they have stored one, and while
	// they cannot read it.
	Start int64
	// Finished is Start and the number of offsets behind it that are acknowledged. It never
	// falls, unless the group is reset. It is -1 if the brokers do not tell it.
	Finished int64
}

// Came notes how far a group has come.
func (v *View) Came(group string, p Partition, to Progress) {
	done := v.done[group]
	v.learn(group, Done{Generation: done.Generation, Partitions: map[Partition]DoneOffsets{p: {Floor: to.Start, Finished: max(to.Start, to.Finished)}}})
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

// reached is how far the log knows a group to have come in a partition.
type reached struct {
	Progress

	lastDone int64 // the highest offset that is done
}

// reached returns how far the group has come in each partition in which something is done.
func (v *View) reached(group string) map[Partition]reached {
	all := make(map[Partition]reached)
	for p, known := range v.done[group].Partitions {
		last := max(known.Floor, known.Finished) - 1
		if n := len(known.Above); n > 0 {
			last = max(last, known.Above[n-1].Last)
		}
		if last >= 0 {
			all[p] = reached{Progress{known.Floor, known.Finished}, last}
		}
	}
	return all
}

// isAheadOf reports whether a group that is at now has gone back to records that are done.
func (had reached) isAheadOf(now Progress) bool {
	if now.Start < 0 {
		return had.Finished > 0 // else records were committed, and none is acknowledged yet
	}
	// After a reset nothing behind the start is acknowledged. Otherwise the number of those may
	// look too small for a moment.
	return now.Start < had.Start || now.Finished == now.Start && now.Finished < had.Finished
}
