package scheduler

// Records that wait on purpose are not congestion. More calls would not help them, and a member that
// rations its buffer for an hour because of one postponed record would be slower for all others.

// hasWaited reports whether a listed record was fetched by seq, and waits because the member is busy.
func (s *Scheduler[R]) hasWaited(r *Record[R], seq uint64) bool {
	isBatched := r.queue == fresh && s.batch.hasWaited
	return r.seq <= seq && !isBatched && !s.isNotDue(r)
}

// hasWaited reports whether a running call's records have been waiting since seq. The age of records that have waited on
// purpose says nothing, so their wait begins with the call.
func (c *Call[R]) hasWaited(seq uint64) bool {
	switch {
	case len(c.records) == 0:
		return false
	case c.wasBatched || c.records[0].isPostponed():
		return c.seq <= seq
	}
	return c.records[0].seq <= seq
}
