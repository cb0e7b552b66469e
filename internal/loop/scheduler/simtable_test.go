package scheduler_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// table runs package store as package member does. Each record appends its name to its key's value, or deletes it.
type table struct {
	txn, txnAhead *store.Txn
	changes       map[*log]*store.Change // of txn
}

// changelog is a log's part of the table.
type changelog struct {
	store   *store.Store // of the last assignment
	records []*kgo.Record
	values  map[rune]string // as committed, by a sequential model
}

// valueAfter returns what an entry writes, which is nil if it deletes its key.
func (e *entry) valueAfter(before string) []byte {
	if e.offset%5 == 4 {
		return nil
	}
	return fmt.Append(nil, before, e)
}

func (w *world) time() time.Time { return start.Add(w.now) }

// restoreSoon continues with the base of the last assignment, if that is still there.
func (w *world) restoreSoon(l *log) {
	if !w.cfg.HasTable {
		return
	}
	var base *store.Base
	if l.store != nil && !w.oneIn(3) {
		base = l.store.Close()
	}
	id, s := l.id, store.New(0, base)
	l.store, l.isRestoring, l.paused, l.keeps = s, true, true, false
	l.hasLatePart = w.oneIn(4) // the application has resumed the partition in its kgo client
	latency := w.upTo(5 * time.Millisecond)
	if w.inject(slowRestores, 2) {
		latency = pick(w, time.Second, 45*time.Second)
	}
	w.after(latency, func() {
		s.Load(l.records[max(0, s.Contents().Next):], int64(len(l.records)))
		if l.id == id {
			l.isRestoring = false
			check(s.Contents().Digest == l.digest(), "a restored base differs from the committed values")
		}
		w.post(scheduler.Restored{Partition: id, Refresh: w.oneIn(4)})
	})
}

// digest returns that of the model's values.
func (l *log) digest() store.Digest {
	s := store.New(0, nil)
	for key, value := range l.values {
		s.Load([]*kgo.Record{{Key: []byte{byte(key)}, Value: []byte(value)}}, 0)
	}
	return s.Contents().Digest
}

// useTable lets each record of a call read and write, up to and including one that fails.
func (w *world) useTable(inv *invocation) {
	if !w.cfg.HasTable {
		return
	}
	var stores []*store.Store
	for _, l := range w.logs {
		stores = append(stores, l.store)
	}
	inv.writes, inv.read = store.NewWrites(len(inv.Records), func(i int32) *store.Store { return stores[i] }), make(map[*entry]string)
	defer func() { inv.result.WritesTable = inv.writes.Finish() > 0 }()
	for step, r := range inv.Records {
		check(!r.log.isRestoring, "rule 14: a call starts during a restore")
		verdict := verdictOf(inv.result, r)
		if r.key != 0 && verdict != scheduler.Requeue {
			partition, key := int32(slices.Index(w.logs, r.log)), []byte{byte(r.key)}
			if e, _ := inv.writes.Get(partition, key, store.At(w.time())); e != "" {
				inv.read[r.entry] = e.Value()
			}
			inv.writes.Set(partition, key, []byte("first try"), w.time(), step)
			inv.writes.Set(partition, key, r.valueAfter(inv.read[r.entry]), w.time(), step)
		}
		if verdict != scheduler.Accept && verdict != scheduler.Reject && !inv.result.Undo {
			inv.writes.DropStep(step)
			return
		}
	}
}

func (w *world) newTxn(calls []*call) *store.Txn {
	var writes []*store.Writes
	for _, c := range calls {
		if !c.DeadLetterOnly {
			writes = append(writes, w.calls[c].writes)
		}
	}
	return store.NewTxn(writes, w.txn, store.At(w.time()))
}

func (w *world) prepareAhead(a scheduler.WriteAhead[*record]) {
	if !w.cfg.HasTable {
		return
	}
	w.txnAhead = w.newTxn(a.Calls)
	calls := slices.Concat(w.committing, a.Calls)
	for _, o := range a.Offsets {
		for _, e := range w.logOf(o.Partition).entries {
			isCovered := e.offset < o.Position.Offset || len(o.Finished.Within(e.offset, e.offset+1).Ranges) > 0
			if isCovered != (e.finished || slices.ContainsFunc(calls, func(c *call) bool { return w.commits(c, e) })) {
				failf("the offsets of a WriteAhead are wrong about %v", e)
			}
		}
	}
}

func (w *world) prepareCommit(c commit) {
	if !w.cfg.HasTable {
		return
	}
	if w.txn, w.txnAhead = w.txnAhead, nil; w.txn == nil {
		w.txn = w.newTxn(c.Calls)
	}
	w.changes = make(map[*log]*store.Change)
	for _, o := range c.Offsets {
		l := w.logOf(o.Partition)
		w.changes[l] = w.txn.Change(l.store)
	}
}

func (w *world) endCommit(isCommitted bool) {
	if w.txn != nil && isCommitted {
		w.txn.Commit()
	}
	w.txn = nil
}

// writeChangelogs checks that each call of a commit has read exactly the committed value before it.
func (w *world) writeChangelogs(c commit) {
	if !w.cfg.HasTable {
		return
	}
	for _, sc := range slices.DeleteFunc(slices.Clone(c.Calls), isDeadLetterOnly) {
		inv := w.calls[sc]
		for _, r := range inv.processed {
			if got, want := inv.read[r.entry], r.log.values[r.key]; got != want {
				failf("%v has read %q instead of %q", r, got, want)
			}
			r.applyToModel()
		}
	}
	for l, change := range w.changes {
		written := make(map[string]bool)
		for _, e := range change.Entries() {
			check(!written[e.Key()], "a commit writes a key twice")
			r := &kgo.Record{Key: []byte(e.Key())}
			if written[e.Key()] = true; e.HasValue() {
				r.Value = []byte(e.Value())
			}
			l.records = append(l.records, r)
			change.Next = int64(len(l.records))
		}
		check(change.Summary().Digest == l.digest(), "a commit's digest differs from the committed values")
	}
}

// applyToModel returns what the entry writes.
func (e *entry) applyToModel() (value []byte) {
	l := e.log
	if l.values == nil {
		l.values = make(map[rune]string)
	}
	if value = e.valueAfter(l.values[e.key]); value == nil || e.key == 0 {
		delete(l.values, e.key)
	} else {
		l.values[e.key] = string(value)
	}
	return value
}

// finishElsewhere commits an entry in another member.
func (w *world) finishElsewhere(e *entry) {
	if w.finishEntry(e); e.key != 0 {
		e.log.records = append(e.log.records, &kgo.Record{Key: []byte{byte(e.key)}, Value: e.applyToModel()})
	}
}
