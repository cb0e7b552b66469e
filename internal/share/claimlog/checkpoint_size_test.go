package claimlog_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

func encodedCheckpoint(v *claimlog.View) []byte {
	done, covers := v.Checkpoint()
	return claimlog.Record{Checkpoint: done, Covers: covers}.Encode()
}

// Nobody claims the offset of a transaction's marker in the input, so the ranges on its two sides
// never merge. Only the group's start offset keeps a checkpoint from growing with the input.
func TestCheckpointStaysSmallAfterFolding(t *testing.T) {
	const first = 100_000_000
	for name, c := range map[string]struct{ partitions, gaps, limit int }{
		"many gaps":       {partitions: 1, gaps: 10_000, limit: 50},
		"many partitions": {partitions: 1000, gaps: 50, limit: 30_000},
	} {
		t.Run(name, func(t *testing.T) {
			var records claimlog.Ranges
			for i := range int64(c.gaps + 1) {
				records.Add(claimlog.Range{First: first + 10*i, Last: first + 10*i + 8})
			}
			unacknowledged := records[c.gaps]
			claim := &claimlog.Claim{Group: "g", Records: make(map[claimlog.Partition]claimlog.Ranges)}
			for i := range c.partitions {
				claim.Records[claimlog.Partition{TopicID: [16]byte{byte(1 + i/100)}, Index: int32(i % 100)}] = records
			}
			v := claimlog.NewView(0, 0)
			v.Record(0, 1, claimlog.Record{Claim: claim})
			v.Marker(1, 1, true)
			unfolded := encodedCheckpoint(v)
			for p := range claim.Records {
				v.Advance("g", p, claimlog.Progress{Start: unacknowledged.First, Finished: -1})
			}
			folded := encodedCheckpoint(v)
			t.Logf("%d bytes before folding, %d after", len(unfolded), len(folded))
			require.Greater(t, len(unfolded), 3*c.limit)
			require.Less(t, len(folded), c.limit)

			late := claimlog.NewView(2, 3)
			for _, value := range [][]byte{folded, unfolded} { // a slower member writes the second
				r, err := claimlog.Decode(value)
				require.NoError(t, err)
				late.Record(late.Next(), -1, r)
				require.Len(t, encodedCheckpoint(late), len(folded))
				for p := range claim.Records {
					done := late.Done("g", p, claimlog.Ranges{records[0], {First: unacknowledged.First, Last: 2 * first}})
					require.Equal(t, claimlog.Ranges{records[0], unacknowledged}, done)
				}
			}
		})
	}
}
