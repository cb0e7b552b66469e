package claimlog_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/testkit/tier"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(tier.Main(m)) }

var part = claimlog.Partition{TopicID: [16]byte{7}, Index: 3}

func claimOf(records ...claimlog.Range) *claimlog.Claim {
	return &claimlog.Claim{Group: "g", Records: map[claimlog.Partition]claimlog.Ranges{part: records}}
}

// The rules of the log, one by one. Offsets are those of the log.
func TestValidate(t *testing.T) {
	const a, b = 1, 2 // producer IDs
	type log = *claimlog.View
	own := claimOf(claimlog.Range{First: 5, Last: 9})
	for name, c := range map[string]struct {
		before func(log)
		want   func(claimlog.Validation) bool
	}{
		"nobody else":                            {func(log) {}, claimlog.Validation.MayCommit},
		"another record":                         {func(v log) { v.Record(0, b, claimlog.Record{Claim: claimOf(claimlog.Range{First: 1, Last: 4})}) }, claimlog.Validation.MayCommit},
		"an earlier claim is open":               {func(v log) { v.Record(0, b, claimlog.Record{Claim: own}) }, func(j claimlog.Validation) bool { return j.Waiting }},
		"it was aborted":                         {func(v log) { v.Record(0, b, claimlog.Record{Claim: own}); v.Marker(1, b, false) }, claimlog.Validation.MayCommit},
		"it was committed":                       {func(v log) { v.Record(0, b, claimlog.Record{Claim: own}); v.Marker(1, b, true) }, func(j claimlog.Validation) bool { return len(j.Done[part]) == 1 && !j.MayCommit() }},
		"an earlier one of the same transaction": {func(v log) { v.Record(0, a, claimlog.Record{Claim: own}) }, func(j claimlog.Validation) bool { return len(j.Done[part]) == 1 && !j.Waiting }},
		"an own earlier one, committed":          {func(v log) { v.Record(0, a, claimlog.Record{Claim: own}); v.Marker(1, a, true) }, func(j claimlog.Validation) bool { return len(j.Done[part]) == 1 }},
		"the group was reset": {func(v log) {
			v.Record(0, -1, claimlog.Record{Checkpoint: map[string]claimlog.Done{"g": {Generation: 1}}})
		}, func(j claimlog.Validation) bool { return j.Outdated }},
		"below the group's start": {func(v log) { v.Advance("g", part, claimlog.Progress{Start: 6, Finished: 6}) }, func(j claimlog.Validation) bool { return j.Done[part][0] == claimlog.Range{First: 5, Last: 5} }},
	} {
		v := claimlog.NewView(0, 0)
		c.before(v)
		v.Record(10, a, claimlog.Record{Claim: own})
		require.True(t, c.want(v.Validate(own, a, 10)), "%s: %+v", name, v.Validate(own, a, 10))
	}
	v := claimlog.NewView(0, 12)
	v.Record(10, a, claimlog.Record{Claim: own})
	require.True(t, v.Validate(own, a, 10).Unread, "what came before the view began is in what it has not read")
	v.SkipTo(12)
	require.True(t, v.Validate(own, a, 10).MayCommit())
}

// A view that begins at a checkpoint knows the same as one that has read everything.
func TestCheckpointReplacesWhatItCovers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type entry struct {
			producer int64
			record   *claimlog.Record
			commit   bool
		}
		var entries []entry
		apply := func(v *claimlog.View, from int64) {
			for i, e := range entries {
				switch {
				case int64(i) < from:
				case e.record != nil:
					v.Record(int64(i), e.producer, *e.record)
				default:
					v.Marker(int64(i), e.producer, e.commit)
				}
			}
		}
		all := claimlog.NewView(0, 0)
		var start int64
		for range rapid.IntRange(1, 30).Draw(t, "entries") {
			e := entry{producer: int64(rapid.IntRange(1, 3).Draw(t, "producer"))}
			switch rapid.IntRange(0, 4).Draw(t, "kind") {
			case 0, 1:
				first := rapid.Int64Range(0, 12).Draw(t, "first")
				e.record = &claimlog.Record{Claim: claimOf(claimlog.Range{First: first, Last: first + rapid.Int64Range(0, 3).Draw(t, "more")})}
			case 2:
				done, deleteBelow := all.Checkpoint()
				value := claimlog.Record{Checkpoint: done}.Encode()
				r, err := claimlog.Decode(value)
				require.NoError(t, err)
				e.record, start = &r, max(start, deleteBelow)
			default:
				e.commit = rapid.Bool().Draw(t, "commit")
			}
			entries = append(entries, e)
			if e.record != nil {
				all.Record(int64(len(entries)-1), e.producer, *e.record)
			} else {
				all.Marker(int64(len(entries)-1), e.producer, e.commit)
			}
		}
		late := claimlog.NewView(start, int64(len(entries)))
		apply(late, start)
		own := claimOf(claimlog.Range{First: 0, Last: 15})
		at := int64(len(entries))
		for _, v := range []*claimlog.View{all, late} {
			v.Record(at, 9, claimlog.Record{Claim: own})
		}
		require.Equal(t, all.Validate(own, 9, at), late.Validate(own, 9, at))
	})
}
