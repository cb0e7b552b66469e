package shareconsumer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

func TestRecordsInDoubtCostOneLookupPerPartition(t *testing.T) {
	t.Parallel()
	even := &acquisition{partition: &sharePartition{key: partitionKey{partition: 0}}}
	odd := &acquisition{partition: &sharePartition{key: partitionKey{partition: 1}}}
	var recs []*lockedRecord
	for _, offset := range []int64{40, 10, 70, 20} { // an abort returns records after later ones were fetched
		recs = append(recs, &lockedRecord{from: even, offset: offset}, &lockedRecord{from: odd, offset: offset + 1})
	}
	lookups := 0
	known := lookUp(recs, func(p claimlog.Partition, offsets claimlog.Ranges) (done, claimed claimlog.Ranges) {
		lookups++
		if p.Index == 0 {
			return offsets, nil
		}
		return nil, offsets
	})
	require.Equal(t, 2, lookups)
	for _, r := range recs {
		k := known[r.from.partition]
		require.Equal(t, r.from == even, k.done.Has(r.offset), r.offset)
		require.Equal(t, r.from == odd, k.claimed.Has(r.offset), r.offset)
	}
}
