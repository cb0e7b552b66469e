package changelog

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// Txn is a table's part of a transaction.
type Txn struct {
	table      *Table
	partitions map[int32]*partition       // the assigned partitions, as of Begin or SetCheckpoints
	times      map[*store.Store]time.Time // the time of each partition's input at its offset in this transaction
	changes    *store.Txn                 // what the commit does to the stores
	unwritten  []batch                    // the batches that Write has yet to produce
	err        atomic.Pointer[error]      // the first error of a changelog record
}

// batch is what a transaction writes to one partition of the changelog.
type batch struct {
	index      int32          // the partition's number
	change     *store.Change  // gets the offset after the batch, once that is written
	entries    []keymap.Entry // the last value or tombstone of each changed key
	checkpoint string         // the text for the header of the last record
}

// Begin prepares the transaction of some calls. offsets say how far they have got in each of their partitions. before is
// the transaction that is being committed, if this one is written ahead.
func (t *Table) Begin(calls []*store.Writes, offsets []scheduler.Offset, before *Txn) *Txn {
	var earlier *store.Txn
	if before != nil {
		earlier = before.changes
	}
	txn := &Txn{table: t, partitions: t.assigned()}
	txn.noteInputTimes(offsets)
	txn.changes = store.NewTxn(calls, earlier, txn.timeOf)
	for _, o := range offsets {
		change, text := txn.checkpointAt(o)
		if entries := change.Entries(); len(entries) > 0 {
			txn.unwritten = append(txn.unwritten, batch{index: o.Partition.Index, change: change, entries: entries, checkpoint: text})
		}
	}
	return txn
}

// noteInputTimes notes the time of each partition's input at its offset.
func (txn *Txn) noteInputTimes(offsets []scheduler.Offset) {
	if txn.table.cfg.Lifetime == 0 {
		return
	}
	txn.times = make(map[*store.Store]time.Time, len(offsets))
	for _, o := range offsets {
		p := txn.partitions[o.Partition.Index]
		txn.times[p.store] = p.store.InputTime(o.Position.Offset)
	}
}

func (txn *Txn) timeOf(s *store.Store) time.Time { return txn.times[s] }

// BeginTrial prepares a transaction that only tests whether the writes of a probe are accepted. It is always aborted.
func (t *Table) BeginTrial(probe *store.Writes, index int32) *Txn {
	return t.Begin([]*store.Writes{probe}, []scheduler.Offset{t.assigned()[index].start}, nil)
}

// checkpointAt returns what the transaction changes in an offset's partition, and the text of the checkpoint that pairs
// the resulting values with that offset.
func (txn *Txn) checkpointAt(o scheduler.Offset) (*store.Change, string) {
	p := txn.partitions[o.Partition.Index]
	change := txn.changes.Change(p.store)
	return change, checkpoint{p.evidence.found.input, placeOf(o), change.Summary()}.String()
}

// SetCheckpoints sets the Checkpoint of each offset with which the transaction is committed.
func (txn *Txn) SetCheckpoints(offsets []scheduler.Offset) {
	txn.partitions = txn.table.assigned() // a partition may have been restored since the transaction was written ahead
	txn.noteInputTimes(offsets)
	for i, o := range offsets {
		_, offsets[i].Checkpoint = txn.checkpointAt(o)
	}
}

// Write passes the changelog records to produce, one partition at a time. A second Write does nothing. The records have
// their partition set. produce must call done for each record, except for those that fail because of another record.
func (txn *Txn) Write(produce func(records []kgo.Record, done func(*kgo.Record, error))) {
	for _, b := range txn.unwritten {
		records := b.records(txn.table.cfg.Changelog)
		last := &records[len(records)-1]
		produce(records, func(r *kgo.Record, err error) {
			if err != nil {
				txn.err.CompareAndSwap(nil, new(err))
			} else if r == last {
				b.change.Next = r.Offset + 1
			}
		})
	}
	txn.unwritten = nil
}

// records returns the batch's changelog records, with the checkpoint in the last one. It may reorder b.entries.
func (b batch) records(topic string) []kgo.Record {
	last := len(b.entries) - 1
	// The checkpoint goes with a value if there is one, because compaction removes tombstones.
	if i := slices.IndexFunc(b.entries, keymap.Entry.HasValue); i >= 0 && !b.entries[last].HasValue() {
		b.entries[i], b.entries[last] = b.entries[last], b.entries[i]
	}
	size := 0
	for _, e := range b.entries {
		size += e.Size()
	}
	free := make([]byte, size) // all keys and values share this allocation
	copyOf := func(s string) []byte {
		n := copy(free, s)
		copied := free[:n:n]
		free = free[n:]
		return copied
	}
	records := make([]kgo.Record, len(b.entries))
	for i, e := range b.entries {
		r := &records[i]
		r.Topic = topic
		r.Partition = b.index
		r.Timestamp = time.UnixMilli(e.Millis())
		r.Key = copyOf(e.Key())
		if e.HasValue() {
			r.Value = copyOf(e.Value())
		}
	}
	records[last].Headers = []kgo.RecordHeader{{Key: Header, Value: []byte(b.checkpoint)}}
	return records
}

// Err returns the first error of a changelog record.
func (txn *Txn) Err() error {
	if err := txn.err.Load(); err != nil {
		return *err
	}
	return nil
}

// Committed moves the transaction's values to their bases, and requests a sweep of each store whose horizon has moved.
func (txn *Txn) Committed() {
	expired := txn.changes.Commit()
	if len(expired) == 0 {
		return
	}
	for _, p := range txn.partitions {
		if slices.Contains(expired, p.store) {
			select {
			case p.sweepDue <- struct{}{}:
			default:
			}
		}
	}
}
