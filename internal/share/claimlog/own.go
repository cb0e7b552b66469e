package claimlog

// ownClaim locates a claim that this member wrote.
type ownClaim struct{ producerID, offset int64 }

// Committed records that a transaction committed. producerID and offset identify its last claim.
func (l *Log) Committed(producerID, offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.committed = &ownClaim{producerID, offset}
}

// applyOwn applies the member's claim to the view, without a Fetch, if the view has all earlier entries. It also does if
// only the marker of the member's last commit is missing.
//
// A transaction writes only after the markers of its producer's previous one, so a single entry
// between two claims of a producer must be that marker. That does not hold after a disruption:
// if Kafka has lost the marker, the entry may be another member's claim.
func (l *Log) applyOwn(rec Record, at ownClaim) {
	select {
	case l.reading <- struct{}{}:
		defer l.unlockReading()
	default:
		return // an in-flight Fetch may return the same entries
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.disruptions
	l.disruptions = l.tc.Disruptions()
	wasDisrupted := l.disruptions != before
	followsOwnCommit := l.committed != nil && *l.committed == ownClaim{at.producerID, at.offset - 2}
	isMarkerNext := l.view.Next() == at.offset-1
	if followsOwnCommit && isMarkerNext && !wasDisrupted {
		l.view.Marker(at.offset-1, at.producerID, true)
	}
	if l.view.Next() != at.offset {
		return
	}
	l.view.Record(at.offset, at.producerID, rec)
	l.growth.add(rec, len(rec.Encode()))
	l.trimIfDue()
}
