package markerrepair

import (
	"iter"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// markerTable holds a ledger's entries: one for each partition or group in which a marker is not confirmed yet. The
// ledger's mu guards it.
type markerTable struct {
	// byKey holds the entries, by partition or group.
	byKey map[partition]expected
	// groups lists the keys of byKey that are groups. It may also have groups whose entries are gone.
	groups []partition

	// serial numbers the entries in the order in which put has stored them. It is the number of the last one.
	serial uint64
	// completeUpTo is the serial of the last entry whose transaction the coordinator is known to have completed.
	completeUpTo uint64

	// noSuspectsAt and mayHaveSuspects let hasSuspects skip its scan. noSuspectsAt is the count of disruptions at
	// which the last scan found nothing, and mayHaveSuspects is set if an entry may have become suspect since.
	noSuspectsAt    uint64
	mayHaveSuspects bool
}

var expectedMaps coordinator.PartitionMaps[expected]

// put stores an entry with a new serial.
func (m *markerTable) put(key partition, e expected) {
	m.serial++
	e.serial = m.serial
	if e.isSuspect(m.noSuspectsAt) {
		m.mayHaveSuspects = true
	}
	expectedMaps.Set(&m.byKey, key, e)
	if key.IsGroup() {
		m.indexGroup(key)
	}
}

// indexGroup adds key to m.groups, and drops the groups that have no entry.
func (m *markerTable) indexGroup(key partition) {
	m.groups = slices.DeleteFunc(m.groups, func(group partition) bool {
		_, has := m.byKey[group]
		return !has || group == key
	})
	m.groups = append(m.groups, key)
}

// sharesMarker reports whether one marker may decide both keys. A marker in __consumer_offsets decides
// the producer's offsets in all groups of that partition, and the documented ACLs do not show which
// those are. A write to one group therefore waits for the checks of all groups.
func sharesMarker(p, other partition) bool {
	return p == other || p.IsGroup() && other.IsGroup()
}

// decidedWith yields the entries whose transactions could get the outcome of a later transaction that writes to key:
// the entry of that partition or, if key is a group, those of all groups.
func (m *markerTable) decidedWith(key partition) iter.Seq2[partition, expected] {
	return func(yield func(partition, expected) bool) {
		if !key.IsGroup() {
			if e, has := m.byKey[key]; has {
				yield(key, e)
			}
			return
		}
		for _, group := range m.groups {
			if e, has := m.byKey[group]; has && !yield(group, e) {
				return
			}
		}
	}
}

// setTouched sets the touched flag of all entries that a write to key may decide.
func (m *markerTable) setTouched(key partition, touched bool) {
	for key, e := range m.decidedWith(key) {
		e.touched = touched
		m.byKey[key] = e
	}
}

// hasSuspects reports whether some entry is suspect at the netclient's count of disruptions, other than those that
// deferRest has left to the watcher. It remembers a scan that finds nothing.
func (m *markerTable) hasSuspects(disruptions uint64) bool {
	if disruptions == m.noSuspectsAt && !m.mayHaveSuspects {
		return false // without a scan, which would cost a small transaction too much
	}
	for _, e := range m.byKey {
		isDeferred := e.deferredAt == disruptions+1
		if e.isSuspect(disruptions) && !isDeferred {
			return true
		}
	}
	m.noSuspectsAt = disruptions
	m.mayHaveSuspects = false
	return false
}
