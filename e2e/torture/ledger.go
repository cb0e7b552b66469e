package torture

import (
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
)

// verdict is the outcome of a transaction that the session has reported.
type verdict uint8

const (
	undecided verdict = iota
	committed
	aborted
)

func (v verdict) String() string { return [...]string{"undecided", "committed", "not committed"}[v] }

// txn is a transaction of a ledger. The values of its records follow from its number.
type txn struct {
	counts   [partitions]int32
	offsets  bool // it has a group's offset: its own number + 1
	verdict  verdict
	unknown  bool // the outcome was unknown after a call
	rejected bool // it was aborted although Commit or Prepare was called

	promised atomic.Int32 // promises that were called
	failed   atomic.Int32 // of these, with an error
}

func (t *txn) records() (n int32) {
	for _, c := range t.counts {
		n += c
	}
	return n
}

// value returns the value of a record: its worker, transaction and partition, and which of
// this transaction's records in the partition it is.
func value(worker, number int, partition, index int32) []byte {
	return fmt.Appendf(nil, "%d %d %d %d", worker, number, partition, index)
}

// ledger has the transactions of one worker, with the results of its calls.
type ledger struct {
	id    string
	txns  []*txn
	calls []call
}

// offsets returns the offsets that the group may have committed: that of the last committed
// transaction with an offset, and those of the undecided ones after it.
func (l *ledger) offsets() []int64 {
	may := []int64{none}
	for i, t := range l.txns {
		if !t.offsets {
			continue
		}
		switch t.verdict {
		case committed:
			may = append(may[:0], int64(i+1))
		case undecided:
			may = append(may, int64(i+1))
		}
	}
	return may
}

// none is the offset of a group that has committed nothing.
const none = -1

// finding is a violation in a transaction. A negative session means that the record belongs
// to no transaction.
type finding struct {
	session, transaction int
	text                 string
}

// compare compares the ledgers with the visible records, which are in the order of partitions
// and offsets. It returns the violations.
func compare(ledgers []*ledger, recs []*kgo.Record) (wrong []finding) {
	found := func(session, transaction int, format string, args ...any) {
		wrong = append(wrong, finding{session, transaction, fmt.Sprintf(format, args...)})
	}
	type place struct{ worker, number int }
	seen := make(map[place]*[partitions]int32)
	last := make(map[int32]map[int]int) // by partition and worker: the newest transaction
	for _, r := range recs {
		var at place
		var p, i int32
		if _, err := fmt.Sscanf(string(r.Value), "%d %d %d %d", &at.worker, &at.number, &p, &i); err != nil ||
			at.worker < 0 || at.worker >= len(ledgers) || at.number < 0 || at.number >= len(ledgers[at.worker].txns) || p != r.Partition {
			found(-1, 0, "partition %d offset %d: nobody wrote %q there", r.Partition, r.Offset, r.Value)
			continue
		}
		if seen[at] == nil {
			seen[at] = new([partitions]int32)
		}
		if next := seen[at][p]; i != next {
			found(at.worker, at.number, "partition %d offset %d: record %d where %d is next", p, r.Offset, i, next)
		}
		seen[at][p] = i + 1
		if last[p] == nil {
			last[p] = make(map[int]int)
		}
		if before := last[p][at.worker]; at.number < before {
			found(at.worker, at.number, "partition %d offset %d: it comes after transaction %d", p, r.Offset, before)
		}
		last[p][at.worker] = at.number
	}
	for w, l := range ledgers {
		for n, t := range l.txns {
			var got [partitions]int32
			if s := seen[place{w, n}]; s != nil {
				got = *s
			}
			all, nothing := got == t.counts, got == [partitions]int32{}
			switch {
			case t.verdict == committed && !all:
				found(w, n, "was reported as committed: %v records are visible, not %v", got, t.counts)
			case t.verdict == aborted && !nothing:
				found(w, n, "was reported as not committed: %v records are visible", got)
			case !all && !nothing:
				found(w, n, "is undecided: %v of %v records are visible", got, t.counts)
			}
			if ran := t.promised.Load(); ran != t.records() {
				found(w, n, "had %d promises called for %d records", ran, t.records())
			}
			if failed := t.failed.Load(); failed > 0 && t.verdict == committed {
				found(w, n, "was reported as committed, with %d failed promises", failed)
			}
		}
	}
	return wrong
}
