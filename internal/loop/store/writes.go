package store

import (
	"bytes"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
)

// version is the last value that one call has written for a key.
type version struct {
	store    *Store
	entry    keymap.Entry
	hash     uint64 // the hash of the key, for a versionMap
	replaced stamp  // the stamp of the entry that the key had before the call

	// These fields let DropStep take back the last step. They are unused after Finish.
	step   int          // the step in which entry was written
	before keymap.Entry // what the call's earlier steps had written, or ""

	// These fields are used from Keep on.
	previous   *version // the pending version that this one replaces, or nil
	hasEnded   bool     // the version is committed or discarded
	change     *Change  // the change that will commit the version, or nil
	isReplaced bool     // that change has a later version of the key, so this one is not written to the changelog
}

// Writes is what one call has written. The caller keeps Get and Set from running concurrently.
type Writes struct {
	storeOf  func(partition int32) *Store
	records  int          // how many records the call has, and so the most keys that it can write
	versions []version    // has room for one key per record, so that the pointers in byKey stay valid
	byKey    versionMap   // indexes versions; empty in a call of one record, and after Finish
	isKept   bool         // Keep has made the versions pending
	size     atomic.Int64 // how many bytes of the member's buffer the versions take

	// These fields cache the last lookup in a store. Set usually follows a Get of the same key, and then needs no other.
	lastStore *Store
	lastKey   []byte
	lastEntry keymap.Entry
}

// NewWrites returns the empty writes of a call with a number of records. storeOf returns the store of a partition.
func NewWrites(records int, storeOf func(partition int32) *Store) *Writes {
	return &Writes{storeOf: storeOf, records: records}
}

// ErrClosed is returned for a partition that the member has lost during the call.
var ErrClosed = errors.New("the member has lost the partition, and the call will not be committed")

// Get returns a key's entry as the call sees it, or "" if the key has no value or its value has expired by timeOf its
// store. The key must not change during the call.
func (w *Writes) Get(partition int32, key []byte, timeOf func(*Store) time.Time) (keymap.Entry, error) {
	s := w.storeOf(partition)
	hash := hashOf(key)
	var e keymap.Entry
	if v := w.find(s, key, hash); v != nil {
		e = v.entry
	} else {
		isClosed := w.lookUp(s, key, hash)
		if isClosed {
			return "", ErrClosed
		}
		e = w.lastEntry
	}
	if !e.HasValue() {
		return "", nil
	}
	hasExpired := s.lifetime > 0 && timeOf(s).Sub(time.UnixMilli(e.Millis())) > s.lifetime
	if hasExpired {
		return "", nil
	}
	return e, nil
}

// lookUp reads a key's newest entry in a store into w.lastEntry, and reports whether the store is closed.
func (w *Writes) lookUp(s *Store, key []byte, hash uint64) (isClosed bool) {
	w.lastStore = s
	w.lastKey = key
	w.lastEntry, isClosed = s.get(key, hash)
	return isClosed
}

// find returns the version that the call has written for a key, or nil. A call of one record can reach only one key, so
// it needs no map.
func (w *Writes) find(s *Store, key []byte, hash uint64) *version {
	if w.records == 1 && len(w.versions) == 1 {
		return &w.versions[0]
	}
	return w.byKey.get(s, key, hash)
}

// Set writes a copy of the value for a key. A nil value deletes the key. step must not be less than in the previous
// Set: see [Writes.DropStep].
func (w *Writes) Set(partition int32, key, value []byte, now time.Time, step int) {
	s := w.storeOf(partition)
	hash := hashOf(key)
	e := newEntry(key, value, now)
	if v := w.find(s, key, hash); v != nil {
		if v.step != step {
			v.step = step
			v.before = v.entry
		}
		w.size.Add(int64(e.Size() - v.entry.Size()))
		v.entry = e
		return
	}
	w.size.Add(sizeOf(e))
	isCached := w.lastStore == s && bytes.Equal(w.lastKey, key)
	if !isCached {
		w.lookUp(s, key, hash)
	}
	if w.versions == nil {
		w.versions = make([]version, 0, w.records)
		if w.records > 1 {
			w.byKey = newVersionMap(w.records)
		}
	}
	w.versions = append(w.versions, version{store: s, entry: e, hash: hash, replaced: stampOf(w.lastEntry), step: step})
	if w.records > 1 {
		w.byKey.put(&w.versions[len(w.versions)-1])
	}
}

// DropStep takes back what the call has written in its last step, after it has returned. txnloop.Each takes a step
// for each record, and so keeps the records before one that fails.
func (w *Writes) DropStep(step int) {
	for i := range w.versions {
		if v := &w.versions[i]; v.step == step {
			v.entry = v.before
		}
	}
	w.versions = slices.DeleteFunc(w.versions, func(v version) bool { return v.entry == "" })
}

// versionOverhead is about what a version costs besides its bytes, including its changelog record.
const versionOverhead = 300

// sizeOf returns how much of the buffer a version with an entry takes.
func sizeOf(e keymap.Entry) int64 { return int64(versionOverhead + e.Size()) }

// Size returns how much of the buffer the writes of a running call take. It may be called concurrently with Set.
func (w *Writes) Size() int64 { return w.size.Load() }

// Finish frees what only a running call needs, and returns how much of the buffer the call's writes take.
func (w *Writes) Finish() (size int64) {
	w.byKey = versionMap{}
	w.lastKey = nil
	w.lastEntry = ""
	if len(w.versions) < cap(w.versions)/2 {
		w.versions = slices.Clone(w.versions)
	}
	for i := range w.versions {
		w.versions[i].before = ""
		size += sizeOf(w.versions[i].entry)
	}
	return size
}

// Keep lets later calls read the writes.
func (w *Writes) Keep() {
	w.isKept = true
	for i := range w.versions {
		v := &w.versions[i]
		s := v.store
		s.mu.Lock()
		v.previous = s.pending.put(v)
		s.mu.Unlock()
	}
}

// Discard undoes Keep. If Keep has not been called, Discard does nothing, and the call may still be running.
func (w *Writes) Discard() {
	if !w.isKept {
		return
	}
	for i := range w.versions {
		v := &w.versions[i]
		v.store.mu.Lock()
		v.store.endLocked(v)
		v.store.mu.Unlock()
	}
}

// endLocked ends a pending version. If v is the key's newest, the newest version that has not ended takes its place.
// Otherwise v stays in the key's chain, and is skipped when the newer ones end.
func (s *Store) endLocked(v *version) {
	v.hasEnded = true
	wasNewest := s.pending.remove(v)
	if !wasNewest {
		return
	}
	for v != nil && v.hasEnded {
		v = v.previous
	}
	if v != nil {
		s.pending.put(v)
	}
}
