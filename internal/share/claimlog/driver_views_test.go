package claimlog_test

import (
	"math"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// This file is where the driver calls the package. A search meets the same view in thousands of
// states, so a view is copied before it changes, and its results are memoized.

// recordSet has a bit for each record of the input: four offsets in each of two partitions.
type recordSet uint8

const perPartition = 4

var inputs = [...]claimlog.Partition{{Index: 0}, {Index: 1}}

func (s recordSet) claim() *claimlog.Claim {
	c := &claimlog.Claim{Group: "g", Records: make(map[claimlog.Partition]claimlog.Ranges)}
	for i := range int64(len(inputs) * perPartition) {
		if s&(1<<i) != 0 {
			p, offset := inputs[i/perPartition], i%perPartition
			ranges := c.Records[p]
			ranges.Add(claimlog.Range{First: offset, Last: offset})
			c.Records[p] = ranges
		}
	}
	return c
}

// logEntry is an encoded record, or without a value a marker.
type logEntry struct {
	producer int64
	value    string
	commit   bool
}

// entryID is an index of driver.entries. A log is a string of them, so that states are comparable.
type entryID = byte

func (d *driver) idOf(e logEntry) entryID {
	return remember(d.entryIDs, e, func() entryID {
		if len(d.entries) > math.MaxUint8 {
			panic("the bounds allow more different entries than an entryID can number")
		}
		d.entries = append(d.entries, e)
		return entryID(len(d.entries) - 1)
	})
}

func remember[K comparable, V any](known map[K]V, key K, compute func() V) V {
	v, ok := known[key]
	if !ok {
		v = compute()
		known[key] = v
	}
	return v
}

// frozenView is a view that does not change any more. Equal views are the same frozenView.
type frozenView struct {
	view           *claimlog.View
	next           int
	hasLostEntries bool
	done           recordSet
	hasBaseline    bool
	verified       recordSet
	after          map[entryID]*frozenView
	skipped        map[int]*frozenView
	validations    map[ownClaim]claimlog.Validation
	folded         map[startOffsets]foldedView
}

// ownClaim is a claim as its writer knows it.
type ownClaim struct {
	records          recordSet
	producer, offset uint8
}

// startOffsets are those of the group in the partitions of the input.
type startOffsets [len(inputs)]int

// foldedView is a view that has learned the group's start offsets, with its checkpoint.
type foldedView struct {
	view    *frozenView
	trimmer trimmer
}

func (d *driver) freeze(v *claimlog.View) *frozenView {
	return remember(d.views, v.Fingerprint(), func() *frozenView {
		f := &frozenView{
			view: v, next: int(v.Next()), hasLostEntries: v.HasLostEntries(),
			after: make(map[entryID]*frozenView), skipped: make(map[int]*frozenView),
			validations: make(map[ownClaim]claimlog.Validation), folded: make(map[startOffsets]foldedView),
		}
		for i, p := range inputs {
			done := v.Done("g", p, claimlog.Ranges{{First: 0, Last: perPartition - 1}})
			verified, hasBaseline := v.Verified("g", p)
			f.hasBaseline = hasBaseline
			f.verified |= (1<<verified - 1) << (i * perPartition)
			for offset := range perPartition {
				if done.Has(int64(offset)) {
					f.done |= 1 << (i*perPartition + offset)
				}
			}
		}
		return f
	})
}

func (d *driver) newView(start, end int) *frozenView {
	return remember(d.newViews, [2]int{start, end}, func() *frozenView {
		return d.freeze(claimlog.NewView(int64(start), int64(end)))
	})
}

func (d *driver) apply(f *frozenView, id entryID) *frozenView {
	return remember(f.after, id, func() *frozenView {
		v, e := f.view.Clone(), d.entries[id]
		if e.value == "" {
			v.Marker(v.Next(), e.producer, e.commit)
			return d.freeze(v)
		}
		r, err := claimlog.Decode([]byte(e.value))
		if err != nil {
			panic(err)
		}
		v.Record(v.Next(), e.producer, r)
		return d.freeze(v)
	})
}

func (d *driver) skipTo(f *frozenView, offset int) *frozenView {
	return remember(f.skipped, offset, func() *frozenView {
		v := f.view.Clone()
		v.SkipTo(int64(offset))
		return d.freeze(v)
	})
}

func (d *driver) validate(f *frozenView, c ownClaim) claimlog.Validation {
	return remember(f.validations, c, func() claimlog.Validation {
		return f.view.ValidateWithout(d.broken, c.records.claim(), int64(c.producer), int64(c.offset))
	})
}

func (d *driver) fold(f *frozenView, starts startOffsets) foldedView {
	return remember(f.folded, starts, func() foldedView {
		v := f.view.Clone()
		for i, start := range starts {
			advance := v.Advance
			if d.drops && d.mistake != foldsGaps {
				advance = v.AdvanceVerified
			}
			if start > 0 {
				advance("g", inputs[i], claimlog.Progress{Start: int64(start), Finished: -1})
			}
		}
		done, covers := v.CheckpointWithout(d.broken)
		if done == nil {
			done = make(map[string]claimlog.Done) // Encode would leave out Covers too
		}
		value := claimlog.Record{Checkpoint: done, Covers: covers}.Encode()
		return foldedView{d.freeze(v), trimmer{d.idOf(logEntry{producer: -1, value: string(value)}), uint8(covers)}}
	})
}

func (d *driver) claimEntry(producer uint8, records recordSet) entryID {
	return remember(d.claimIDs, ownClaim{records: records, producer: producer}, func() entryID {
		return d.idOf(logEntry{producer: int64(producer), value: string(claimlog.Record{Claim: records.claim()}.Encode())})
	})
}
