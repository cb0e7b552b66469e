package group

// turnover counts the records that polls must return before every partition has had a chance to be fetched. The
// scheduler makes partitions take turns if that takes too long: see [scheduler.Fetched.Turnover].
//
// While responses have room for all partitions, a new record waits only for the records that kgo holds. While they are
// full, a broker serves the partitions in rotation, so the record may wait for a part of every partition that is behind.
// Suppose that 48 partitions have a backlog, and that a response has room for two parts. A fast member finishes each
// response in 0.4 s, and yet a live partition is served only every 10 s.
type turnover struct {
	remaining int64
}

// count takes the number of records that a poll has returned, and the number that a new record would now wait for. It
// reports whether the poll has completed a turnover, and if so begins the next.
func (t *turnover) count(polled, ahead int64) (isComplete bool) {
	t.remaining = min(t.remaining-polled, ahead)
	if t.remaining > 0 {
		return false
	}
	t.remaining = ahead
	return true
}

// countTowardTurnover takes the numbers of records that a poll has returned and that kgo still holds. It reports whether
// the poll has completed a turnover.
func (ms *membership) countTowardTurnover(polled, buffered, partBytes int64) (isComplete bool) {
	rotation, hasUnknownEnd := ms.rotationRecords(partBytes)
	if hasUnknownEnd {
		ms.startListing() // or idle partitions would count as backlogs until the next health check
	}
	return ms.turnover.count(polled, max(buffered, rotation))
}

// rotationRecords returns about how many records the brokers return until they have served each partition once, or 0 if
// their responses have room for all. A partition whose end is unknown counts as a backlog, since no response may have had
// room for it yet.
func (ms *membership) rotationRecords(partBytes int64) (records int64, hasUnknownEnd bool) {
	if !ms.sizer.hasFullResponse() || ms.recordSize == 0 {
		return 0, false
	}
	partRecords := max(1, partBytes/ms.recordSize)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, a := range ms.owned.partitions {
		if a.end < 0 {
			hasUnknownEnd = true
			records += partRecords
			continue
		}
		lag := max(0, a.end-max(0, a.next))
		records += min(lag, partRecords)
	}
	return records, hasUnknownEnd
}
