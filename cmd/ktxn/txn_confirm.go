package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/txnsession"
)

// txnPrompt returns nil if the operator agrees to end the pending rows.
type txnPrompt func(context.Context, changeFlags, *txnStore) error

// isUnpreparedTxn reports whether p lacks the signs of Prepare. Under TV2, Prepare stores no start time.
// Before TV2 it stores one, along with a witness unless the transaction has no records.
func (c *cluster) isUnpreparedTxn(ctx context.Context, p txnsession.PreparedTxn) bool {
	if isObserved(p) && (p.TransactionVersion == 0 || p.TransactionVersion == 1) {
		t, err := c.describeTxn(ctx, p.TransactionalID)
		return err != nil || t.StartMillis != p.StartMillis || !txnHasOnlyOffsets(t.Partitions)
	}
	return isObserved(p)
}

// countUnpreparedTxns counts the rows of a file that may name the transaction of a writer that is still at work.
//
// Before TV2, the text of a prepared transaction that has only offsets looks like an observed one. Such a text counts
// only while its transaction is open and has records, so a file of them can be committed again.
func (c *cluster) countUnpreparedTxns(ctx context.Context, rows *txnStore) int {
	if rows.listed > 0 {
		return rows.listed
	}
	n := 0
	for _, row := range rows.all {
		p := row.txn
		isUnprepared := isObserved(p)
		if mayBePrepared := p.TransactionVersion == 0 || p.TransactionVersion == 1; isUnprepared && mayBePrepared {
			t, err := c.describeTxn(ctx, p.TransactionalID)
			isOpen := t.State == stateOngoing && t.StartMillis == p.StartMillis
			isUnprepared = err != nil || isOpen && !txnHasOnlyOffsets(t.Partitions)
		}
		if isUnprepared {
			n++
		}
	}
	return n
}

func txnHasOnlyOffsets(partitions map[string][]int32) bool {
	return len(partitions) == 1 && len(partitions[coordinator.OffsetsTopic]) > 0
}

// observedTxnVersion returns the version for the text of a transaction that was found at its coordinator.
// It is -1, which stands for the cluster's, where isUnpreparedTxn would take the text for that of Prepare.
func observedTxnVersion(version int16, onlyOffsets bool) int16 {
	if version < 2 && onlyOffsets {
		return -1
	}
	return version
}

// warnOfUnpreparedTxns takes the place of confirmCommit where there is no prompt.
func (a *app) warnOfUnpreparedTxns(unprepared, total int) {
	a.notef("warning: nothing shows that a writer has prepared %d of %d transactions.", unprepared, total)
	a.notef("If a writer has not finished, a commit publishes only part of its work.")
}

func (a *app) confirmCommit(ctx context.Context, flags changeFlags, rows *txnStore) error {
	a.printPendingTxns(rows)
	a.notef("The text names an open transaction, but nothing shows that it was prepared.")
	a.notef("If its writer has not finished, a commit publishes only part of its work.")
	return a.confirm(ctx, flags, "Commit what has been written so far?")
}

func (a *app) confirmAbort(ctx context.Context, flags changeFlags, rows *txnStore) error {
	a.printPendingTxns(rows)
	if rows.pending == 1 {
		return a.confirm(ctx, flags, "Abort this transaction and discard its records?")
	}
	return a.confirm(ctx, flags, fmt.Sprintf("Abort these %d transactions and discard their records?", rows.pending))
}

// printPendingTxns shows the first transactions that a prompt is about.
func (a *app) printPendingTxns(rows *txnStore) {
	const maxListed = 20
	var listed [][]string
	for i, row := range rows.all {
		if row.result != resultPending || rows.isRepeat(i) {
			continue
		}
		p := row.txn
		since := "-"
		if p.StartMillis > 0 {
			since = recordTime(time.UnixMilli(p.StartMillis))
		}
		cells := []string{p.TransactionalID, strconv.FormatInt(p.ProducerID, 10), strconv.Itoa(int(p.ProducerEpoch)), since}
		listed = append(listed, cells)
		if len(listed) == maxListed {
			break
		}
	}
	writeTable(a.stderr, a.pageOf(a.stderr), slices.Values(listed), []string{"TRANSACTIONAL ID", "PRODUCER ID", "EPOCH", "OPEN SINCE"}, slices.Clone)
	if more := rows.pending - len(listed); more > 0 {
		a.notef("and %d more, which --dry-run lists", more)
	}
}
