package calltest_test

import (
	"bytes"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// identify requires that what the consumer has read is one of the records, intact and for the first time.
func (m *model) identify(read *kgo.Record) {
	r := m.recordOf(read.Key)
	switch {
	case r == nil || !r.equals(read) || int(read.Partition) != r.id%m.partitions:
		m.Errorf("corrupt: %s/%d has key %q, value %.20q and headers %q", read.Topic, read.Partition, read.Key, read.Value, read.Headers)
	case m.committed[r] != nil:
		m.Errorf("duplicate: %v", r)
	default:
		m.committed[r] = read
	}
}

func (r *record) equals(read *kgo.Record) bool {
	isSameHeader := func(a, b kgo.RecordHeader) bool { return a.Key == b.Key && bytes.Equal(a.Value, b.Value) }
	return read.Topic == r.topic && bytes.Equal(read.Value, r.value()) && slices.EqualFunc(read.Headers, r.headers(), isSameHeader)
}

func (r *record) hasFailed() bool {
	return r.trap.hasSprung || len(r.reports) > 0 && r.reports[0] != nil
}
func (r *record) wasWritten() bool { return len(r.reports) > 0 && r.reports[0] == nil }

// checkContext requires, during its call, that a record has the call's context, even if an earlier attempt has left one.
func (w *world) checkContext(r *record) {
	if deadline, _ := r.object.Context.Deadline(); !deadline.Equal(r.call.deadline) {
		w.Errorf("wrong context: record %d has the deadline %v, and its call has %v", r.id, deadline, r.call.deadline)
	}
}

// checkReport requires one result for each record that has a promise or was passed to ProduceSync.
func (m *model) checkReport(r *record) {
	panicked := errors.Is(r.call.err, errPanic)
	if r.trap.hasSprung && !r.trap.isAfterCall && !panicked {
		m.Errorf("swallowed panic: %v", r)
	}
	if r.trap.hasSprung && r.wasWritten() {
		m.Errorf("report: success despite the panic for %v", r)
	}
	returnedNoResults := r.call.op == opProduceSync && panicked
	if r.isWatched() && !returnedNoResults && len(r.reports) != 1 {
		m.Errorf("report: %d results for %v", len(r.reports), r)
	}
}

// checkCommitted requires that a committed record belongs to a transaction that was allowed to commit it.
func (m *model) checkCommitted(r *record) {
	read, homes := m.committed[r], m.homes[r]
	if !m.seen.note("a record is committed", read != nil) {
		return
	}
	m.seen.note("a retried record is committed", r.isRetry)
	switch {
	case r.hasFailed():
		m.Errorf("committed despite its error: %v", r)
	case !slices.ContainsFunc(homes, func(t *txn) bool { return t.mayBeCommitted }):
		m.Errorf("wrong transaction: no commit was sent for any of %v, which were open for %v", homes, r)
	case !slices.ContainsFunc(homes, func(t *txn) bool { return t.denial == nil }):
		m.Errorf("false denial: %v is committed despite %v", r, homes[0].denial)
	case !slices.ContainsFunc(homes, func(t *txn) bool { return t.begin.mayHaveWritten(read) }):
		m.Errorf("wrong transaction: producer ID %d and epoch %d are those of none of %v, which were open for %v",
			read.ProducerID, read.ProducerEpoch, homes, r)
	}
}

// mayHaveWritten compares a record with the identities that the session had around the call that began a transaction.
// Under TV2, that tells two committed transactions apart.
func (c *call) mayHaveWritten(read *kgo.Record) bool {
	if c.before.id != c.after.id {
		return true // the epochs cannot be compared
	}
	return read.ProducerID == c.after.id && c.before.epoch <= read.ProducerEpoch && read.ProducerEpoch <= c.after.epoch
}

// checkMissing requires that a committed transaction lacks no record that it was bound to have.
func (m *model) checkMissing(r *record) {
	if !m.isLeftOut(r) {
		return
	}
	if r.wasWritten() {
		m.Errorf("lost despite its result: %v, in %v", r, m.homes[r])
	}
	for _, t := range m.homes[r] {
		if r.dropFailsTransaction() && t.wasOpenThroughout(r.call) {
			m.Errorf("lost in a commit: %v is missing from %v", r, t)
		}
	}
}

// isLeftOut reports whether r is not committed, and no failure of its transaction can account for that.
func (m *model) isLeftOut(r *record) bool {
	return m.committed[r] == nil && !slices.ContainsFunc(m.homes[r], func(t *txn) bool { return !t.isCommitted })
}

// dropFailsTransaction reports whether a transaction that is open to new work must fail if r is turned away.
func (r *record) dropFailsTransaction() bool { return !r.isWatched() && r.call.op != opTryProduce }
