package writer

import (
	"bytes"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// hooks are the user's hooks for produced records.
type hooks struct {
	onBuffered    []kgo.HookProduceRecordBuffered
	onPartitioned []kgo.HookProduceRecordPartitioned
	onUnbuffered  []kgo.HookProduceRecordUnbuffered
	onWritten     []kgo.HookProduceBatchWritten
	onTxnRecord   []txnsession.HookTxnRecord

	seeRecords bool                // some hook is passed each record or its Context
	session    *txnsession.Session // for onTxnRecord
}

// noHooks is shared by the writers that have none, since a process may keep thousands of them.
var noHooks hooks

func hooksOf(c cluster) *hooks {
	h := new(hooks)
	c.EachHook(h.add)
	h.seeRecords = len(h.onBuffered)+len(h.onPartitioned)+len(h.onUnbuffered)+len(h.onTxnRecord) > 0
	if !h.seeRecords && len(h.onWritten) == 0 {
		return &noHooks
	}
	return h
}

func (h *hooks) add(hook kgo.Hook) {
	if hook, ok := hook.(kgo.HookProduceRecordBuffered); ok {
		h.onBuffered = append(h.onBuffered, hook)
	}
	if hook, ok := hook.(kgo.HookProduceRecordPartitioned); ok {
		h.onPartitioned = append(h.onPartitioned, hook)
	}
	if hook, ok := hook.(kgo.HookProduceRecordUnbuffered); ok {
		h.onUnbuffered = append(h.onUnbuffered, hook)
	}
	if hook, ok := hook.(kgo.HookProduceBatchWritten); ok {
		h.onWritten = append(h.onWritten, hook)
	}
	if hook, ok := hook.(txnsession.HookTxnRecord); ok {
		h.onTxnRecord = append(h.onTxnRecord, hook)
	}
}

// buffered passes r to the OnProduceRecordBuffered hooks.
//
// It gives r headers of its own if a hook changes them. Records often share theirs, with each
// other or with the input, and a tracer overwrites its header in place: a record that is not encoded
// yet would get the next one's trace.
func (h *hooks) buffered(r *kgo.Record) {
	given := r.Headers
	r.Headers = slices.Clone(given)
	for _, hook := range h.onBuffered {
		hook.OnProduceRecordBuffered(r)
	}
	if slices.EqualFunc(given, r.Headers, isSameHeader) {
		r.Headers = given
	}
}

func isSameHeader(a, b kgo.RecordHeader) bool {
	return a.Key == b.Key && bytes.Equal(a.Value, b.Value) && (a.Value == nil) == (b.Value == nil)
}

// txnRecord reports a record of a transaction, once its result is set. The consumers report whole
// batches through transport.CallHooks, which here would cost type assertions for every record.
func (h *hooks) txnRecord(r *kgo.Record) {
	for _, hook := range h.onTxnRecord {
		hook.OnTxnRecord(h.session, txnsession.TxnRecord{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Context: r.Context})
	}
}

func (h *hooks) partitioned(r *kgo.Record, leader int32) {
	for _, hook := range h.onPartitioned {
		supplied := suppliedTo(r)
		hook.OnProduceRecordPartitioned(r, leader)
		supplied.Remember() // the hook may have derived another context
	}
}

func (h *hooks) unbuffered(r *kgo.Record, err error) {
	for _, hook := range h.onUnbuffered {
		supplied := suppliedTo(r)
		hook.OnProduceRecordUnbuffered(r, err)
		supplied.Remember() // the hook may have derived another context
	}
}

func (h *hooks) batchWritten(b *writtenBatch, to kgo.BrokerMetadata) {
	for _, hook := range h.onWritten {
		hook.OnProduceBatchWritten(to, b.topic, b.partition, b.metrics)
	}
}
