package txnloop

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Status is the state of a loop, for readiness probes and dashboards. It describes only its own process.
// When another process is killed, this one stays ready and reports no error, although nobody processes the
// dead member's partitions yet.
type Status struct {
	// Ready is true if every member has joined its group and reaches the cluster. It stays true while the
	// handler fails or a table is being restored, and a member can be ready before it gets its partitions.
	// A member of a share group joins with its first fetch, so if you pause such a loop before Run, it
	// joins and becomes ready only after Resume.
	Ready bool `json:"ready"`
	// Paused is true between Pause and Resume.
	Paused bool `json:"paused"`
	// Running is the number of calls in progress. Once it is 0 in a paused loop, nothing more runs until
	// Resume.
	Running int `json:"running,omitzero"`
	// Err is why some work is not progressing, or nil if the loop is healthy or idle. It shows a failing
	// record immediately, as a [*RecordError], and a problem with the cluster within 15 s. An open
	// transaction in a consumer group's input shows once it has held back a partition for about 40 s.
	// So does a postponed record that blocks a share group's partition: see [Postpone].
	// Alert if an error persists. After Run has returned, Err is Run's error.
	Err error `json:"err"`
	// Stuck is true while a call of the handler is still running 10 s after [HandlerTimeout] canceled
	// its context. The loop cannot end such a call, so use this for a liveness probe. A call that has
	// begun its transaction, as [Tx.Enlist] does, never counts: it may be waiting for a broker.
	Stuck bool `json:"stuck"`
	// LastCommit is when a member last committed, or zero if none has.
	LastCommit time.Time `json:"last_commit,omitzero"`
	// Partitions are those of all members, sorted by topic and partition.
	Partitions []PartitionStatus `json:"partitions"`
}

// MarshalJSON encodes Err as its text, or as null.
func (s Status) MarshalJSON() ([]byte, error) {
	type fields Status // without this method
	var text *string
	if s.Err != nil {
		text = new(s.Err.Error())
	}
	return json.Marshal(struct {
		fields
		Err *string `json:"err"`
	}{fields(s), text})
}

// PartitionStatus is the progress of an assigned partition.
type PartitionStatus struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Offset is that of the oldest uncommitted record, or else the next to read. Lag is the number of
	// offsets from there to the high watermark, as of a few seconds ago, so it includes the records of
	// open transactions. Each is -1 if unknown: a member of a share group knows only the records that
	// it holds.
	Offset int64 `json:"offset"`
	Lag    int64 `json:"lag"`
	// BlockedSince is zero unless the record at Offset is failing.
	BlockedSince time.Time `json:"blocked_since,omitzero"`
	// Postponed is true while the record at Offset waits because the handler has returned [Postpone].
	Postponed bool `json:"postponed,omitzero"`
	// Backlogged is true while the partition is not fetched, because its waiting records take up its share
	// of [MaxBufferedBytes]. A hot key, a failing record or a plain backlog can cause that.
	Backlogged bool `json:"backlogged,omitzero"`
	// Table is nil unless the loop has a state.Table. The JSON omits it then.
	Table *TableStatus `json:"table,omitzero"`
}

// TableStatus is the state of a partition's values in a state.Table.
type TableStatus struct {
	// Restoring is true until the member has read the values from the changelog. The partition has no calls meanwhile.
	Restoring bool `json:"restoring"`
	// Remaining is the number of the changelog's offsets that the restore has yet to read. It is also 0 until the restore
	// has found the changelog's end.
	Remaining int64 `json:"remaining"`
	// Keys is the number of committed values in memory, and Bytes is the total size of those keys and values.
	Keys  int   `json:"keys"`
	Bytes int64 `json:"bytes"`
}

// Pause stops the loop from starting calls until Resume, for example during a database migration. Running
// calls finish and are committed, and heartbeats and lock renewal continue, so the members keep their
// partitions. The pause does not count toward [RetryFor], and a failing record stays in [Status] until it
// is retried. Pause does not block, and may be called before Run or from the handler.
//
// In a [ShareGroup], a pause that has lasted 2 s releases the records that are in their first delivery
// and have not run, so that other members can process them. All other records stay locked.
//
// With [Concurrency], some calls may still start. Suppose offset 8 has finished, but offset 7 has not
// started. The loop still runs 7, so that it can commit 8. It does so for up to [HandlerTimeout]. Wait
// until [Status.Running] is 0 before you shut down anything that the handler needs.
func (l *Loop) Pause() { l.setPaused(true) }

// Resume undoes Pause.
func (l *Loop) Resume() { l.setPaused(false) }

func (l *Loop) setPaused(paused bool) {
	l.paused.Store(paused)
	started, _, _ := l.members.snapshot()
	for _, m := range started {
		m.Wake()
	}
}

// Status returns the current state. It never blocks and sends no request.
func (l *Loop) Status() Status {
	started, isComplete, st := l.members.snapshot()
	st.Ready = isComplete
	st.Paused = l.paused.Load()
	partitions := make(map[scheduler.PartitionID]PartitionStatus)
	var postponedErr error
	for _, m := range started {
		sched, health := m.Status()
		st.Ready = st.Ready && health.Joined
		st.Err = cmp.Or(st.Err, health.Err, sched.Err)
		postponedErr = cmp.Or(postponedErr, health.PostponedErr)
		st.Stuck = st.Stuck || sched.Stuck
		st.LastCommit = later(st.LastCommit, sched.LastCommit)
		st.Running += sched.Running
		addPartitions(partitions, sched.Partitions, health.Ends)
		tableErr := addTables(partitions, health.Tables)
		st.Err = cmp.Or(st.Err, tableErr)
	}
	st.Err = cmp.Or(st.Err, postponedErr)
	st.Partitions = slices.SortedFunc(maps.Values(partitions), func(a, b PartitionStatus) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return st
}

// addPartitions adds the partitions of one member to all. Several members of a share group may have the same
// partition, and the one with the lowest offset wins.
func addPartitions(all map[scheduler.PartitionID]PartitionStatus, of []scheduler.PartitionStatus, ends map[scheduler.PartitionID]int64) {
	for id := range ends {
		if _, ok := all[id]; !ok {
			all[id] = PartitionStatus{Topic: id.Topic, Partition: id.Index, Offset: -1, Lag: -1}
		}
	}
	for _, p := range of {
		id := scheduler.PartitionID{Topic: p.Partition.Topic, Index: p.Partition.Index}
		if known, ok := all[id]; ok && known.Offset >= 0 && known.Offset <= p.Offset {
			continue
		}
		st := PartitionStatus{
			Topic: id.Topic, Partition: id.Index, Offset: p.Offset, Lag: -1,
			BlockedSince: p.BlockedSince, Postponed: p.Postponed, Backlogged: p.FetchPaused,
		}
		if end, ok := ends[id]; ok && end >= 0 {
			st.Lag = max(0, end-p.Offset)
		}
		all[id] = st
	}
}

// addTables adds the states of one member's tables to all. If restores are stalled, it returns the error of the lowest
// such partition.
func addTables(all map[scheduler.PartitionID]PartitionStatus, tables map[int32]changelog.Status) (err error) {
	lowest := int32(math.MaxInt32)
	for id, p := range all {
		t, ok := tables[id.Index]
		if !ok {
			continue
		}
		p.Table = &TableStatus{Restoring: t.Restoring, Remaining: t.Remaining, Keys: t.Keys, Bytes: t.Bytes}
		all[id] = p
		if t.Err != nil && id.Index < lowest {
			lowest = id.Index
			err = t.Err
		}
	}
	return err
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
