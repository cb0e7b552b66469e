package store

import (
	"time"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
)

// Txn is what one transaction changes in the stores. If it is aborted, it needs no call: its calls are discarded.
type Txn struct {
	timeOf  func(*Store) time.Time // returns the time from which the commit computes a store's horizon
	before  *Txn                   // the transaction that was being committed when this one was written ahead, or nil
	changes map[*Store]*Change
}

// Change is what a transaction changes in one store.
type Change struct {
	// Next is the changelog's offset after the change's records. Whoever writes them sets it.
	Next int64

	versions []*version // in the order of their calls
	digests  digests    // what the base's digests will be after the commit
}

// NewTxn returns the transaction of some calls, in the order of their commit. before is the transaction that is being
// committed while this one is written ahead, or nil. The commit expires the values that are a lifetime older than
// timeOf their store.
func NewTxn(calls []*Writes, before *Txn, timeOf func(*Store) time.Time) *Txn {
	t := &Txn{timeOf: timeOf, before: before, changes: make(map[*Store]*Change)}
	for _, w := range calls {
		for i := range w.versions {
			v := &w.versions[i]
			t.Change(v.store).add(v)
		}
	}
	return t
}

// At returns a timeOf for [NewTxn] that is the same for all stores.
func At(now time.Time) func(*Store) time.Time { return func(*Store) time.Time { return now } }

// Change returns what t changes in a store. Even without writes, it may declare values expired.
func (t *Txn) Change(s *Store) *Change {
	if c := t.changes[s]; c != nil {
		return c
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := s.base.digests
	if t.before != nil && t.before.changes[s] != nil {
		previous = t.before.changes[s].digests // the base may not have that commit yet
	}
	expiredBefore := t.timeOf(s).Add(-s.lifetime).UnixMilli()
	t.changes[s] = &Change{digests: previous.expiredUpTo(expiredBefore)}
	return t.changes[s]
}

// add makes v part of the change. If the key's previous version is part of it too, v replaces that one.
func (c *Change) add(v *version) {
	v.change = c
	c.versions = append(c.versions, v)
	if p := v.previous; p != nil {
		p.isReplaced = p.change == c
	}
	c.digests.replace(v.replaced, stampOf(v.entry))
}

// Entries returns the last value or tombstone of each key that c writes.
func (c *Change) Entries() []keymap.Entry {
	entries := make([]keymap.Entry, 0, len(c.versions))
	for _, v := range c.versions {
		if !v.isReplaced {
			entries = append(entries, v.entry)
		}
	}
	return entries
}

// Summary describes the base after the commit.
func (c *Change) Summary() Summary { return c.digests.summary() }

// Commit moves the versions to their bases. It returns the stores that need a [Store.Sweep].
func (t *Txn) Commit() (expired []*Store) {
	for s, c := range t.changes {
		hasHorizonMoved := s.commit(c)
		if hasHorizonMoved {
			expired = append(expired, s)
		}
	}
	t.before = nil
	return expired
}

// commit applies a change to the base, and ends its pending versions.
func (s *Store) commit(c *Change) (hasHorizonMoved bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.base
	hasHorizonMoved = c.digests.horizon != b.digests.horizon
	b.digests = c.digests
	b.next = max(b.next, c.Next)
	for _, v := range c.versions {
		v.previous = nil
		v.change = nil
		v.hasEnded = true
		if !v.isReplaced {
			b.put(v.entry)
			s.endLocked(v)
		}
	}
	return hasHorizonMoved
}
