package store

import "hash/maphash"

// versionMap holds at most one version for each key of each store. It finds a version by the hash of its key, which the
// version keeps. A map of strings would read and hash the key again for each operation, and whenever it grows.
type versionMap struct {
	byHash   map[uint64]*version
	collided map[storeKey]*version // the versions whose hash another key had when they were added; nil until then
}

type storeKey struct {
	store *Store
	key   string
}

var seed = maphash.MakeSeed()

func hashOf(key []byte) uint64 { return maphash.Bytes(seed, key) }

func (v *version) storeKey() storeKey { return storeKey{v.store, v.entry.Key()} }

func newVersionMap(capacity int) versionMap {
	return versionMap{byHash: make(map[uint64]*version, capacity)}
}

// get returns the version of a key in a store, or nil.
func (m *versionMap) get(s *Store, key []byte, hash uint64) *version {
	if v := m.byHash[hash]; v != nil && v.store == s && v.entry.Key() == string(key) {
		return v
	}
	return m.collided[storeKey{s, string(key)}]
}

// put adds v, and returns the version that it replaces, or nil.
func (m *versionMap) put(v *version) (old *version) {
	old = m.byHash[v.hash]
	isHashTaken := old != nil && old.storeKey() != v.storeKey()
	hasCollidedBefore := len(m.collided) > 0 && m.collided[v.storeKey()] != nil
	if !isHashTaken && !hasCollidedBefore {
		m.byHash[v.hash] = v
		return old
	}
	if m.collided == nil {
		m.collided = make(map[storeKey]*version)
	}
	old = m.collided[v.storeKey()]
	m.collided[v.storeKey()] = v
	return old
}

// remove deletes v, and reports whether m had it. It leaves any other version of v's key in place.
func (m *versionMap) remove(v *version) (wasPresent bool) {
	if m.byHash[v.hash] == v {
		delete(m.byHash, v.hash)
		return true
	}
	if m.collided[v.storeKey()] == v {
		delete(m.collided, v.storeKey())
		return true
	}
	return false
}
