package claimlog

import "math"

// View is a reader's state of the log. It begins at the log's start and applies every entry in
// order. It is not safe for concurrent use.
type View struct {
	start int64 // the log's start offset when the view was created
	next  int64 // offset of the next entry to be read
	// initialEnd is the log's end offset when the view was created. Nothing may be validated before the
	// entries below it are read.
	initialEnd int64
	// uncovered equals start until the view has read a checkpoint that covers the entries that were deleted
	// below start. It is 0 from then on.
	uncovered int64
	done      map[string]Done       // the done records, by group; also the pseudo-groups of verified.go
	open      map[int64][]openClaim // the open claims in log order, by the producer ID of their transaction
}

// openClaim is a claim whose transaction has no marker yet.
type openClaim struct {
	offset int64
	claim  *Claim
}

// NewView returns a view of a log that currently spans the offsets [start, end). The view
// validates nothing until it has read those entries, because a checkpoint among them may cover
// what was deleted before start.
func NewView(start, end int64) *View {
	return &View{
		start:      start,
		next:       start,
		initialEnd: end,
		uncovered:  start,
		done:       make(map[string]Done),
		open:       make(map[int64][]openClaim),
	}
}

// Next returns the offset of the next entry to read. If the log now starts after it, unread
// entries were deleted, and a new view is needed.
func (v *View) Next() int64 { return v.next }

// SkipTo records that no unread entry is left below offset.
func (v *View) SkipTo(offset int64) { v.next = max(v.next, offset) }

// Record applies the record that producerID wrote at offset. producerID is -1 for a
// non-transactional record.
func (v *View) Record(offset, producerID int64, r Record) {
	for group, done := range r.Checkpoint {
		v.learn(group, done)
	}
	if r.Covers >= v.uncovered {
		v.uncovered = 0
	}
	if r.Claim != nil && producerID >= 0 {
		v.open[producerID] = append(v.open[producerID], openClaim{offset, r.Claim})
	}
	v.SkipTo(offset + 1)
}

// Marker applies the commit or abort marker at offset, which resolves all earlier claims of
// producerID. Their epoch is ignored, because the coordinator bumps it when it aborts a
// transaction that has timed out.
func (v *View) Marker(offset, producerID int64, committed bool) {
	for _, o := range v.open[producerID] {
		if !committed {
			continue
		}
		done := Done{Generation: o.claim.Generation, Partitions: make(map[Partition]DoneOffsets)}
		for p, ranges := range o.claim.Records {
			done.Partitions[p] = DoneOffsets{Above: ranges}
		}
		v.learn(o.claim.Group, done)
	}
	delete(v.open, producerID)
	v.SkipTo(offset + 1)
}

// learn merges more into the group's done records. Only its latest generation counts.
func (v *View) learn(group string, more Done) {
	have, known := v.done[group]
	switch {
	case known && more.Generation < have.Generation:
		return
	case !known, more.Generation > have.Generation:
		have = Done{Generation: more.Generation, Partitions: make(map[Partition]DoneOffsets)}
		v.done[group] = have
	}
	for p, offsets := range more.Partitions {
		now := have.Partitions[p]
		for _, r := range offsets.Above {
			now.Above.Add(r)
		}
		now.Floor = max(now.Floor, offsets.Floor)
		now.Finished = max(now.Finished, offsets.Finished)
		now.Above.dropBelow(now.Floor)
		have.Partitions[p] = now
	}
}

// Generation returns the group's generation, which a new claim has to carry.
func (v *View) Generation(group string) int64 { return v.done[group].Generation }

// Done returns which of the records are done: committed by this or another member.
func (v *View) Done(group string, p Partition, records Ranges) Ranges {
	offsets := v.done[group].Partitions[p]
	all := offsets.Above
	if offsets.Floor > 0 {
		all = append(Ranges{{math.MinInt64, offsets.Floor - 1}}, all...)
	}
	return records.Common(all)
}

// Claimed returns which of the records an open transaction has claimed.
func (v *View) Claimed(group string, p Partition, records Ranges) (claimed Ranges) {
	for _, claims := range v.open {
		for _, o := range claims {
			if o.claim.Group == group && o.claim.Generation == v.Generation(group) {
				for _, r := range records.Common(o.claim.Records[p]) {
					claimed.Add(r)
				}
			}
		}
	}
	return claimed
}

// Validation reports whether a transaction with a claim may commit.
type Validation struct {
	// Unread: the view has not read all entries before the claim, so there is no result yet.
	Unread bool
	// Outdated: the group has a newer generation. Abort, and claim again in that generation.
	Outdated bool
	// Done are the records that are done already, or that the same transaction has claimed
	// before. If there are any, abort.
	Done map[Partition]Ranges
	// Waiting: an earlier claim on one of the records is still open. Keep reading or abort, but do
	// not commit: both transactions could succeed.
	Waiting bool
}

// MayCommit reports whether the transaction may commit.
func (res Validation) MayCommit() bool {
	return !res.Unread && !res.Outdated && !res.Waiting && len(res.Done) == 0
}

// Validate validates the claim that producerID wrote at offset in an open transaction. It is
// compared with every earlier claim, including the member's own, since one of those may belong to
// a commit whose outcome the member does not know.
func (v *View) Validate(claim *Claim, producerID, offset int64) Validation {
	if v.next <= offset || v.next < v.initialEnd {
		return Validation{Unread: true}
	}
	res := Validation{Outdated: claim.Generation < v.Generation(claim.Group), Done: make(map[Partition]Ranges)}
	for p, records := range claim.Records {
		if done := v.Done(claim.Group, p, records); len(done) > 0 {
			res.Done[p] = done
		}
	}
	for producer, claims := range v.open {
		for _, o := range claims {
			switch {
			case o.offset >= offset:
			case producer == producerID: // an earlier claim of the same transaction
				for p, both := range claim.common(o.claim) {
					for _, r := range both {
						twice := res.Done[p]
						twice.Add(r)
						res.Done[p] = twice
					}
				}
			case len(claim.common(o.claim)) > 0:
				res.Waiting = true
			}
		}
	}
	return res
}

// common returns the records that both claims have.
func (c *Claim) common(other *Claim) map[Partition]Ranges {
	if c.Group != other.Group || c.Generation != other.Generation {
		return nil
	}
	var common map[Partition]Ranges
	for p, records := range c.Records {
		if both := records.Common(other.Records[p]); len(both) > 0 {
			if common == nil {
				common = make(map[Partition]Ranges)
			}
			common[p] = both
		}
	}
	return common
}

// Checkpoint returns the contents of a checkpoint record, and the offset below which entries may
// be deleted once that record is written. The first open claim and everything after it are
// retained, because its outcome is not known yet.
func (v *View) Checkpoint() (done map[string]Done, deleteBelow int64) {
	deleteBelow = v.next
	for _, claims := range v.open {
		deleteBelow = min(deleteBelow, claims[0].offset)
	}
	return v.done, deleteBelow
}

// IsNew reports whether the view has yet to read the entries that existed when it was created.
func (v *View) IsNew() bool { return v.next < v.initialEnd }

// HasLostEntries reports whether entries that no checkpoint covers were deleted, by retention or
// manually. The view may then be missing done records.
func (v *View) HasLostEntries() bool { return v.uncovered > 0 && !v.IsNew() }

// isWhole reports whether the view includes every record that was done before its creation.
func (v *View) isWhole() bool { return !v.IsNew() && !v.HasLostEntries() }
