package scorecard_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

// The formula is that of "Sizing the heap" in docs/reference/txnloop-concurrency.md.
// Each backlog decodes to more than three times the
// buffer of 16 MiB. The first sample follows the first fetches.
func TestLiveHeapStaysWithinTheDocumentedLimit(t *testing.T) {
	tier.NeedsNoRaceDetector(t)
	const clientBytes = 4 << 20
	for _, w := range []workload{
		{name: "small records", tenants: []tenant{{partitions: 12, records: 180_000, size: 50, compresses: true, call: ms}}},
		{name: "three brokers", brokers: 3, tenants: []tenant{{partitions: 120, records: 30_000, size: 2000, compresses: true, call: 2 * ms}}},
		{name: "no compression", tenants: []tenant{{partitions: 48, records: 15_000, size: 4000, call: 4 * ms}}},
		{name: "large records", tenants: []tenant{{partitions: 100, records: 1800, size: 40_000, compresses: true, call: 100 * ms}}},
		{name: "one key each", concurrency: 128, tenants: []tenant{{partitions: 100, records: 30_000, size: 2000, compresses: true, keys: oneKey, call: 300 * ms}}},
		{name: "results behind gaps", concurrency: 256, tenants: []tenant{{partitions: 4, records: 160_000, size: 50, keys: sessions(1, 300), call: 100 * ms}}},
		{
			name: "results that outweigh their records", concurrency: 512, batchBytes: 512 << 10,
			tenants: []tenant{{partitions: 8, records: 240_000, size: 20, keys: sessions(1, 300), call: 100 * ms}},
		},
	} {
		t.Run(w.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w.scale = 4
				r := newRun(t, w)
				first := r.inputs[0]
				decodedBatch := r.batchBytes / r.scale / first.tenant.size * first.bufferedBytes()
				limit := int64(2*r.bufferBytes() + r.brokers*decodedBatch + clientBytes)
				before := liveHeap()
				r.startLoop()
				r.await(r.started, "the handler is called")
				for sample := range 6 {
					growth := liveHeap() - before
					t.Logf("%d of %d MiB", growth>>20, limit>>20)
					assert.LessOrEqual(t, growth, limit, "sample %d", sample)
					time.Sleep(5 * time.Second) // the bubble's clock
				}
			})
		})
	}
}
