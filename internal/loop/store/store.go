package store

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
)

// Base is the committed values of a partition. It can outlive its store, to spare the next one most of its restore.
type Base struct {
	next    int64      // the changelog's offset to read next, or negative if nothing has been read
	entries keymap.Map // has the values, and no tombstones
	bytes   int64      // the total size of the keys and values in entries
	digests digests

	inputEnds []inputEnd // oldest first
}

// put stores e, or deletes its key if e is a tombstone or older than the horizon. It returns the key's previous entry,
// or "". The caller updates the digests.
func (b *Base) put(e keymap.Entry) (old keymap.Entry) {
	if b.digests.counts(stampOf(e)) {
		old = b.entries.Put(e)
		b.bytes += int64(e.Size())
	} else {
		old = b.entries.Delete(e.Key())
	}
	if old != "" {
		b.bytes -= int64(old.Size())
	}
	return old
}

// Store is the base and the pending versions of one assignment. It is safe for concurrent use.
type Store struct {
	lifetime time.Duration // how long a value lasts after it was set; 0 for no limit

	mu       sync.Mutex // guards what follows
	base     *Base
	pending  versionMap // the newest pending version of each key, which links to the older ones
	isClosed bool       // Close has given the base away
}

// New returns a store that continues with a base, or an empty one if that is nil.
func New(lifetime time.Duration, base *Base) *Store {
	s := &Store{lifetime: lifetime, base: base, pending: newVersionMap(0)}
	if base == nil {
		s.Reset()
	}
	return s
}

// Reset empties the base, in order to read a changelog from its start.
func (s *Store) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.base = &Base{next: -1, digests: newDigests(s.lifetime, 0)}
}

// Close returns the base. The store can still be used, but has no effect on that base any more: a commit that ends
// late must not change what the next assignment is reading.
func (s *Store) Close() *Base {
	s.mu.Lock()
	defer s.mu.Unlock()
	base := s.base
	s.base = &Base{digests: newDigests(s.lifetime, 0)}
	s.isClosed = true
	return base
}

// Load applies a changelog's committed records, which end before the offset next.
func (s *Store) Load(records []*kgo.Record, next int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	for _, r := range records {
		if r.Key != nil && !r.Attrs.IsControl() {
			e := newEntry(r.Key, r.Value, r.Timestamp)
			old := b.put(e)
			b.digests.replace(stampOf(old), stampOf(e))
		}
	}
	b.next = next
}

// SetHorizon removes the values from before a time in Unix milliseconds, and makes Load skip them.
func (s *Store) SetHorizon(millis int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	if b.digests.horizon == millis {
		return
	}
	b.digests = newDigests(s.lifetime, millis)
	for e := range b.entries.All() {
		b.digests.add(stampOf(e), 1)
		b.freeIfExpired(e)
	}
}

// freeIfExpired deletes one of the base's entries if it is older than the horizon.
func (b *Base) freeIfExpired(e keymap.Entry) {
	if !b.digests.counts(stampOf(e)) {
		b.put(e) // deletes the key
	}
}

// sweptTogether is how many entries Sweep visits before it briefly releases the lock. They take about 0.1 ms, for which
// a handler may have to wait.
const sweptTogether = 1000

// Sweep frees the values that a commit has declared expired.
func (s *Store) Sweep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	seen := 0
	for e := range b.entries.All() {
		b.freeIfExpired(e)
		seen++
		if seen%sweptTogether > 0 {
			continue
		}
		s.mu.Unlock()
		s.mu.Lock()
		if s.base != b {
			return // Close or Reset has replaced the base meanwhile
		}
	}
}

// Contents describes a base.
type Contents struct {
	Summary

	// Next is the changelog's offset to read next, or negative if nothing has been read.
	Next int64
	// Entries and Bytes are the number and size of the values in memory, including expired ones that have not been swept.
	Entries int
	Bytes   int64
}

// Summary is the digest of the values that were written at or after a horizon.
type Summary struct {
	Digest
	// Horizon is in Unix milliseconds, and 0 if no value has ever expired.
	Horizon int64
}

// Contents describes the base.
func (s *Store) Contents() Contents {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	return Contents{Summary: b.digests.summary(), Next: b.next, Entries: b.entries.Len(), Bytes: b.bytes}
}

// get returns a key's newest entry, whether pending or committed, or "".
func (s *Store) get(key []byte, hash uint64) (_ keymap.Entry, isClosed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.pending.get(s, key, hash); v != nil {
		return v.entry, s.isClosed
	}
	return s.base.entries.Get(string(key)), s.isClosed
}
