package scorecard_test

import "time"

const ms = time.Millisecond

// healthy is a tenant with light traffic in a partition of its own.
func healthy(partition int, call time.Duration) tenant {
	return tenant{first: partition, partitions: 1, records: 60, size: 100, keys: unique, call: call, from: 2 * time.Second, every: 230 * ms}
}

// steady is a tenant whose records arrive in six partitions, one at a time.
func steady(records int, every, call time.Duration) []tenant {
	return []tenant{{partitions: 6, records: records, size: 100, keys: unique, call: call, every: every}}
}

// workloads is in the order of the stored file.
var workloads = []workload{
	// Backlogs, one call at a time.
	{name: "each-p1", restarts: true, tenants: []tenant{{partitions: 1, records: 4000, size: 2000, keys: unique, call: 4 * ms}}},
	{name: "each-p12-compressed", tenants: []tenant{{partitions: 12, records: 6000, size: 2000, compresses: true, keys: zipf, call: 3 * ms}}},
	{name: "batch-p48", isBatch: true, tenants: []tenant{{partitions: 48, records: 18_000, size: 150, call: 2 * ms}}},
	{name: "batch-p200", isBatch: true, tenants: []tenant{{partitions: 200, records: 12_000, size: 1000, call: 2 * ms}}},
	{name: "batch-p200-small-batches", isBatch: true, scale: 4, batchBytes: 16 << 10, tenants: []tenant{{partitions: 200, records: 16_000, size: 2000, compresses: true, call: 2 * ms}}},
	{name: "batch-p48-fixed-cost", isBatch: true, callCost: 500 * ms, tenants: []tenant{{partitions: 48, records: 18_000, size: 150, call: ms / 10}}},
	{name: "batch-p12-delay", isBatch: true, brokers: 3, roundTrip: 40 * ms, tenants: []tenant{{partitions: 12, records: 12_000, size: 1000, call: ms}}},
	{name: "fast-p48-delay", roundTrip: 20 * ms, batchBytes: 160 << 10, tenants: []tenant{{partitions: 48, records: 36_000, size: 700, compresses: true, call: ms / 4}}},
	{name: "fast-p4-among-idle", roundTrip: 5 * ms, batchBytes: 160 << 10, tenants: []tenant{{first: 196, partitions: 4, records: 32_000, size: 700, compresses: true, call: ms / 8}}},

	// Backlogs, with Concurrency.
	{name: "unique-p1-c256", concurrency: 256, restarts: true, tenants: []tenant{{partitions: 1, records: 10_240, size: 500, keys: unique, call: 400 * ms}}},
	{name: "unique-p200-c16", concurrency: 16, tenants: []tenant{{partitions: 200, records: 8000, size: 1500, keys: unique, call: 40 * ms}}},
	{name: "zipf-p12-c16", concurrency: 16, restarts: true, tenants: []tenant{{partitions: 12, records: 6000, size: 1500, keys: zipf, call: 50 * ms}}},
	{name: "zipf-p48-c256-delay", concurrency: 256, brokers: 3, roundTrip: 40 * ms, tenants: []tenant{{partitions: 48, records: 9600, size: 1000, keys: zipf, call: 500 * ms}}},
	{name: "streaks-p1-c256", concurrency: 256, restarts: true, tenants: []tenant{{partitions: 1, records: 7680, size: 30, keys: sessions(1, 30), call: 200 * ms}}},
	{name: "streaks-p48-c16", concurrency: 16, tenants: []tenant{{partitions: 48, records: 5760, size: 1500, keys: sessions(1, 30), call: 50 * ms}}},
	{name: "sessions-p1-c256", concurrency: 256, restarts: true, tenants: []tenant{{partitions: 1, records: 3840, size: 30, keys: sessions(4, 30), call: 200 * ms}}},
	{name: "sessions-p12-c256", concurrency: 256, tenants: []tenant{{partitions: 12, records: 11_520, size: 500, keys: sessions(4, 30), call: 300 * ms}}},
	{name: "sessions-p1-c256-gaps", concurrency: 256, commitsPastGaps: true, restarts: true, tenants: []tenant{{partitions: 1, records: 3840, size: 30, keys: sessions(4, 30), call: 200 * ms}}},
	{name: "big-key-p1-c16", concurrency: 16, restarts: true, tenants: []tenant{{partitions: 1, records: 3000, size: 200, keys: everyTenthIsHot, call: 100 * ms}}},
	{name: "unique-p48-c16-members", concurrency: 16, members: 3, brokers: 3, tenants: []tenant{{partitions: 48, records: 9600, size: 2000, keys: unique, call: 100 * ms}}},

	// Backlogs of which one fetch decodes to much memory, or to much work.
	{name: "small-records-p12", isBatch: true, batchBytes: 64 << 10, tenants: []tenant{{partitions: 12, records: 72_000, size: 50, compresses: true, call: ms}}},
	{name: "slow-p48", tenants: []tenant{{partitions: 48, records: 1920, size: 8000, compresses: true, call: 600 * ms, every: 30 * ms}}},
	{name: "one-key-p100-c128", concurrency: 128, batchBytes: 64 << 10, tenants: []tenant{{partitions: 100, records: 30_000, size: 1000, compresses: true, keys: oneKey, call: 400 * ms}}},

	// Share groups.
	{name: "share-batch-p12", group: shareWithClaims, isBatch: true, tenants: []tenant{{partitions: 12, records: 4800, size: 500, call: 3 * ms}}},
	{name: "share-p1-c256", group: shareWithKIP1289, concurrency: 256, restarts: true, tenants: []tenant{{partitions: 1, records: 5120, size: 500, call: 500 * ms}}},
	{name: "share-p12-c16-members", group: shareWithClaims, concurrency: 16, members: 3, brokers: 3, tenants: []tenant{{partitions: 12, records: 3600, size: 500, call: 200 * ms}}},

	// Steady input.
	{name: "steady-p12", keepsUp: true, tenants: []tenant{{partitions: 12, records: 500, size: 500, keys: zipf, call: 10 * ms, every: 20 * ms}}},
	{name: "steady-p48-c16-delay", keepsUp: true, concurrency: 16, brokers: 3, roundTrip: 40 * ms, tenants: []tenant{{partitions: 48, records: 1000, size: 500, keys: zipf, call: 100 * ms, every: 10 * ms}}},
	{name: "steady-fast-p6", keepsUp: true, roundTrip: 2 * ms, replication: 20 * ms, tenants: steady(2000, ms, 0)},
	{name: "steady-fast-p6-slow-calls", keepsUp: true, roundTrip: 2 * ms, replication: 20 * ms, tenants: steady(2000, ms, ms/2)},
	{name: "steady-fast-p6-c16", keepsUp: true, concurrency: 16, roundTrip: 2 * ms, replication: 20 * ms, tenants: steady(2000, ms, ms)},
	{name: "steady-fast-p6-wait", keepsUp: true, isBatch: true, batchWait: 50 * ms, tenants: steady(2000, ms, 0)},
	{name: "steady-sparse-p6", keepsUp: true, roundTrip: 2 * ms, replication: 20 * ms, tenants: steady(200, 47*ms, 0)},

	// A healthy tenant beside others.
	{name: "beside-backlog-p48", tenants: []tenant{{partitions: 47, records: 5640, size: 1500, keys: unique, call: 4 * ms}, healthy(47, 4*ms)}},
	{name: "beside-backlog-p12-c16", concurrency: 16, tenants: []tenant{{partitions: 11, records: 6600, size: 1500, keys: unique, call: 50 * ms}, healthy(11, 50*ms)}},
	{name: "beside-fast-backlog-p48", batchBytes: 160 << 10, tenants: []tenant{{partitions: 47, records: 47_000, size: 700, compresses: true, call: ms / 4}, healthy(47, ms)}},
	{name: "beside-slow-c16", concurrency: 16, restarts: true, tenants: []tenant{{partitions: 2, records: 96, size: 500, keys: unique, call: 4 * time.Second}, healthy(2, 20*ms)}},
	{name: "beside-hot-keys-c16", concurrency: 16, tenants: []tenant{{partitions: 3, records: 900, size: 8000, keys: oneKey, call: 100 * ms}, healthy(3, 100*ms)}},
	{name: "beside-failing-c16", concurrency: 16, tenants: []tenant{{partitions: 1, records: 3000, size: 2000, keys: unique, call: 20 * ms, failsUntil: 16 * time.Second}, healthy(1, 20*ms)}},
	{name: "beside-failing-p12", tenants: []tenant{{partitions: 11, records: 2200, size: 3000, keys: unique, call: 5 * ms, failsUntil: 16 * time.Second}, healthy(11, 5*ms)}},
	{name: "share-beside-slow-c16", group: shareWithKIP1289, concurrency: 16, tenants: []tenant{{partitions: 1, records: 320, size: 500, call: time.Second}, healthy(1, 20*ms)}},
	{name: "share-beside-failing-c16", group: shareWithKIP1289, concurrency: 16, tenants: []tenant{{partitions: 1, records: 1000, size: 500, call: 20 * ms, failsUntil: 16 * time.Second}, healthy(1, 20*ms)}},
}
