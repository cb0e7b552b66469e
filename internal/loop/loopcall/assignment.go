package loopcall

import (
	"slices"
	"sync"
)

// NoteSection is the section of an offset's metadata that holds an [Assignment]'s note.
const NoteSection = "inbox1"

// Assignment is the time for which a member of a consumer group owns a partition. A handler attaches notes
// to its records, and each commit stores the latest note whose record it covers.
type Assignment struct {
	// TopicID is zero if the cluster has none.
	TopicID [16]byte
	// Start is the group's offset when the assignment began, or 0.
	Start int64
	// Inherited is the note that was stored when the assignment began, or empty.
	Inherited string

	mu    sync.Mutex
	notes []note // oldest first
}

type note struct {
	offset int64
	text   string
}

// Note attaches text, which must be a valid value of a section, to the record at offset.
func (a *Assignment) Note(offset int64, text string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if last := len(a.notes) - 1; last >= 0 && a.notes[last].offset == offset { // a retry
		a.notes = a.notes[:last]
	}
	a.notes = append(a.notes, note{offset, text})
}

// Latest returns the latest note, or "".
func (a *Assignment) Latest() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.notes) == 0 {
		return a.Inherited
	}
	return a.notes[len(a.notes)-1].text
}

// TakeCovered returns the note for a commit, or "", and forgets earlier ones.
func (a *Assignment) TakeCovered(covers func(offset int64) bool) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, n := range slices.Backward(a.notes) {
		if covers(n.offset) {
			a.notes = a.notes[i:]
			return n.text
		}
	}
	return a.Inherited
}
