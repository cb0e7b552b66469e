package randomtest_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
)

// cell is a key in a partition of the table.
type cell struct {
	partition int32
	key       string
}

func cellOf(r *kgo.Record) cell { return cell{r.Partition, string(r.Key)} }

func (c cell) String() string { return fmt.Sprintf("key %q in partition %d", c.key, c.partition) }

// history is the values that a key has had, in order. Before the first, it had none.
type history []value

func (h history) last() value {
	if len(h) == 0 {
		return noValue
	}
	return h[len(h)-1]
}

// then returns the history after the key was written or seen with a value.
func (h history) then(v value) history {
	if v == h.last() {
		return h
	}
	return append(h, v)
}

// isPartOf reports whether h has only values of another history, and in the same order.
func (h history) isPartOf(whole history) bool {
	for _, v := range h {
		i := slices.Index(whole, v)
		if i < 0 {
			return false
		}
		whole = whole[i+1:]
	}
	return true
}

// checkTable compares the results, the changelog, the view and a last restore with a sequential model.
func (w *world) checkTable(outcomes []outcome, written map[result]*kgo.Record) {
	model := w.checkReads(outcomes, written)
	logged := w.checkChangelog(model)
	if w.viewer != nil {
		w.viewer.check(model, logged)
	}
	w.checkRestore(model)
}

// checkReads applies the records one at a time, and checks what their committed calls have read. A record has such a
// call if it has results. So a rejected record changes its value, and one that was only dead-lettered does not.
func (w *world) checkReads(outcomes []outcome, written map[result]*kgo.Record) (model map[cell]history) {
	model = make(map[cell]history)
	for _, in := range w.inputs { // within a partition, IDs ascend with offsets
		c, o := cellOf(in.record), outcomes[in.id]
		if len(o.results) == 0 {
			continue
		}
		want := noKey
		if in.record.Key != nil {
			want = model[c].last()
			model[c] = model[c].then(in.valueAfter(want, o.results[0].call))
			w.seen.add(string(in.change))
		} else {
			w.seen.add(keyMissing)
		}
		for _, res := range o.results {
			if read := value(headerOf(written[res], readHeader)); read != want {
				w.errorf("%v has read %q, but %v had %q", res, read, c, want)
			}
		}
	}
	return model
}

// checkChangelog allows a commit to leave out all values of a key but its last.
func (w *world) checkChangelog(model map[cell]history) (logged map[cell]history) {
	logged = make(map[cell]history)
	for _, r := range w.read(changelogTopic) {
		c, v := cellOf(r), noValue
		if r.Value != nil {
			data, err := w.table.codec.Decode(r.Value)
			require.NoError(w.t, err)
			v = value(data)
		}
		if _, ok := model[c]; !ok || r.Key == nil {
			w.errorf("the changelog has %.100q for %v, which no committed call has written", v, c)
		}
		logged[c] = logged[c].then(v)
	}
	for c, want := range model {
		if got := logged[c]; got.last() != want.last() || !got.isPartOf(want) {
			w.errorf("the changelog has %q for %v, whose values were %q", got, c, want)
		}
	}
	return logged
}

// checkRestore has a new process restore all partitions. Nothing else would read the last checkpoints.
func (w *world) checkRestore(model map[cell]history) {
	want := make(map[int32]int)
	for c, h := range model {
		if h.last() != noValue {
			want[c.partition]++
		}
	}
	calls := len(w.calls)
	w.logf("a last process restores the table")
	w.start(0)
	for _, p := range w.slots[0].awaitRestores() {
		if p.Table.Keys != want[p.Partition] {
			w.errorf("partition %d is restored with %d keys, and should have %d", p.Partition, p.Table.Keys, want[p.Partition])
		}
	}
	w.shutDown()
	if len(w.calls) > calls {
		w.errorf("the last process repeats %v", w.calls[calls].handled)
	}
}

func (p *process) awaitRestores() []txnloop.PartitionStatus {
	for deadline := time.Now().Add(patience); !p.t.Failed(); wait.Sleep(p.t.Context(), 100*time.Millisecond) {
		restored := slices.DeleteFunc(p.loop.Status().Partitions, func(s txnloop.PartitionStatus) bool { return s.Table == nil || s.Table.Restoring })
		if len(restored) == int(p.partitions) {
			return restored
		}
		if time.Now().After(deadline) {
			p.errorf("does not restore the table: %+v", p.loop.Status())
		}
	}
	return nil
}
