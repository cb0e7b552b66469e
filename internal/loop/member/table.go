package member

import (
	"context"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// ChangelogWriter is a transaction that can write a table's changelog.
type ChangelogWriter interface {
	WriteChangelog(ctx context.Context, txn *changelog.Txn)
}

// updateTableAssignments tells the table of assigned and lost partitions. It must run after the event's actions, so
// that a lost partition's calls are canceled before its store is closed.
func (m *Member[R]) updateTableAssignments(e scheduler.Event) {
	switch e := e.(type) {
	case scheduler.Assigned:
		m.cfg.Table.Assign(e.Partitions)
	case scheduler.Lost:
		m.cfg.Table.Release(e.Partitions)
	}
}

func writesOf(calls []*call) []*store.Writes {
	writes := make([]*store.Writes, len(calls))
	for i, c := range calls {
		writes[i] = c.writes
	}
	return writes
}

// prepareTableTxn returns the table's part of a commit, or nil without a table. Except in a trial, it also stores
// the table's checkpoints in c.Offsets. a is the transaction that was written ahead for the commit, or nil.
func (m *Member[R]) prepareTableTxn(c scheduler.Commit[R], calls []*call, a *ahead) (txn *changelog.Txn) {
	table := m.cfg.Table
	switch {
	case table == nil:
		return nil
	case c.Trial:
		first := m.cfg.Record(c.Calls[0].Records[0])
		return table.BeginTrial(calls[0].writes, first.Partition)
	case a != nil:
		txn = a.table
	default:
		txn = table.Begin(writesOf(calls), c.Offsets, nil)
	}
	txn.SetCheckpoints(c.Offsets)
	return txn
}

// changelogFailed returns the result of a failed commit if the changelog is missing or lacks an ACL. No record is at
// fault for that.
func (m *Member[R]) changelogFailed(txn *changelog.Txn, calls []*scheduler.Call[R]) (_ scheduler.Result[R], ok bool) {
	if txn == nil || !IsTopicFault(txn.Err()) {
		return scheduler.Result[R]{}, false
	}
	accepted, rejected := countRecords(calls)
	return m.resultOf("produce", accepted+rejected, txn.Err()), true
}
