package store

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Values expire by the time of the partition's input, and not by the member's clock.
//
// Suppose that a payment passes on Friday, the loop stops, and the duplicate arrives a minute later. By the member's
// clock, the first commit on Monday would free the payment's key, and the duplicate would pass. So the member notes where
// the input ends, and takes the time of that note only once it has reached that offset.
//
// The records' timestamps alone would not do. A producer that writes old ones would keep all values forever.

// inputEnd says that all records that were written before a time lie below an offset.
type inputEnd struct {
	at     time.Time
	offset int64
}

// maxInputEnds covers a lag of eight lifetimes, at one note per period.
const maxInputEnds = 8 * periodsPerLifetime

// NoteInputEnd records where the input has ended at a time. If there are too many notes, it replaces the latest, which
// only delays an expiry.
func (s *Store) NoteInputEnd(offset int64, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	isSpent := func(e inputEnd) bool { return e.at.Add(-s.lifetime).UnixMilli() < b.digests.horizon }
	ends := slices.DeleteFunc(b.inputEnds, isSpent)
	b.inputEnds = ends[:min(len(ends), maxInputEnds-1)]
	b.inputEnds = append(b.inputEnds, inputEnd{at, offset})
}

// InputTime returns a time before which no record at or after an offset was written. That is the Unix epoch if no note
// tells.
func (s *Store) InputTime(offset int64) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range slices.Backward(s.base.inputEnds) {
		if e.offset <= offset {
			return e.at
		}
	}
	return time.Unix(0, 0)
}

// TimeOf returns the time by which values have expired for r. A record that has waited thus finds what it would have found
// immediately.
func (s *Store) TimeOf(r *kgo.Record, now time.Time) time.Time {
	hasTimestamp := r.Timestamp.UnixMilli() > 0
	if !hasTimestamp || r.Timestamp.After(now) {
		return now
	}
	if noted := s.InputTime(r.Offset); noted.After(r.Timestamp) {
		return noted
	}
	return r.Timestamp
}
