package txnloop

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/loop"
)

// Whichever records are bad, and however long an outage lasts, the plans come to an end: the bad
// records are given up and the others done, in order. The last record of each partition is good.
func TestPlansSortOutTheBadRecords(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) { rapid.SyncTest(t, followPlans) })
}

func followPlans(t *rapid.T) {
	const partitions = 2
	bad := append(rapid.SliceOfN(rapid.Bool(), 1, 30).Draw(t, "bad"), make([]bool, partitions)...)
	names := rapid.Bool().Draw(t, "errors name their record")
	upAt := time.Now().Add(rapid.SampledFrom([]time.Duration{0, time.Second, time.Minute}).Draw(t, "outage"))
	m := new(loop.Member[*kgo.Record])
	r := retries[*kgo.Record]{
		m: m, record: func(r *kgo.Record) *kgo.Record { return r }, limit: len(bad),
		ordered: rapid.Bool().Draw(t, "ordered"), retryFor: rapid.SampledFrom([]time.Duration{0, 5 * time.Second}).Draw(t, "RetryFor"),
	}
	var all, done []*kgo.Record
	for i := range bad {
		all = append(all, &kgo.Record{Partition: int32(i % partitions), Offset: int64(i)})
	}
	m.Keep(all, nil)
	for steps := 0; len(m.Kept) > 0; steps++ {
		require.Less(t, steps, 10_000, "%d of %d are done", len(done), len(all))
		p := r.plan()
		recs, began := p.batch.Records, r.now()
		failing := slices.IndexFunc(recs, func(r *kgo.Record) bool { return bad[r.Offset] || time.Now().Before(upAt) })
		switch {
		case len(recs) == 0:
			require.False(t, p.until.IsZero(), "kept records wait without end")
			time.Sleep(time.Until(p.until)) // the bubble's clock
		case p.probe && failing < 0:
			r.probeSucceeded(recs[0], began)
		case p.probe:
			r.probeFailed(recs[0], false)
		case failing < 0:
			done = append(done, recs...)
			r.succeeded(began)
		case len(recs) == 1 && r.isGuilty(recs[0]):
			require.True(t, bad[recs[0].Offset])
			require.GreaterOrEqual(t, time.Since(upAt), r.retryFor)
			done = append(done, recs...)
		case names:
			r.failed(p.batch, errorOf(recs[failing], errors.ErrUnsupported))
		default:
			r.failed(p.batch, errors.ErrUnsupported)
		}
	}
	require.ElementsMatch(t, all, done)
	var last [partitions]int64
	for _, rec := range done {
		require.True(t, !r.ordered || rec.Offset >= last[rec.Partition])
		last[rec.Partition] = rec.Offset
	}
}
