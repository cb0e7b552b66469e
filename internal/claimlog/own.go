package claimlog

// ownClaim is where a member has written a claim.
type ownClaim struct{ producerID, offset int64 }

// Committed notes that the transaction is committed whose last claim the producer id has written at
// offset.
func (l *Log) Committed(producerID, offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.committed = &ownClaim{producerID, offset}
}

// takeOwn spares the Fetch for a claim if nobody else has written to the log since the member's last
// commit. A transaction writes only after the markers of its producer's last one. So if a single
// entry lies between two claims of a producer, it is that marker.
func (l *Log) takeOwn(claim *Claim, at ownClaim) {
	select {
	case l.turn <- struct{}{}:
		defer l.release()
	default:
		return // a Fetch in flight may bring the same entries
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.committed == nil || *l.committed != (ownClaim{at.producerID, at.offset - 2}) || l.view.Next() != at.offset-1 {
		return
	}
	rec := Record{Claim: claim}
	l.view.Marker(at.offset-1, at.producerID, true)
	l.view.Record(at.offset, at.producerID, rec)
	l.growth.add(rec, len(rec.Encode()))
	l.shortenIfDue()
}
