package outbox

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// RelayOpt is an option for [Box.Relay]. If one is given twice, the last one wins; ProducerOpts add up.
type RelayOpt interface{ apply(*relayConfig) }

type relayOpt func(*relayConfig)

func (o relayOpt) apply(c *relayConfig) { o(c) }

type relayConfig struct {
	batchSize, batchBytes     int
	grownBatchSize            int // the limit to which batchSize may grow during a backlog
	pollEvery, lease, timeout time.Duration
	producerOpts              []kgo.ProducerOpt
}

// maxBatchSize keeps a receipt below the 1 MB that brokers accept by default.
const maxBatchSize = 50_000

// BatchSize sets the maximum number of rows in a Kafka transaction, up to 50,000. By default, the maximum
// is 5,000, and grows to 20,000 during a backlog if batches are fast. The relay never waits for a batch to fill.
func BatchSize(rows int) RelayOpt {
	return relayOpt(func(c *relayConfig) { c.batchSize, c.grownBatchSize = rows, rows })
}

// BatchBytes limits the total size of the keys, values and headers in a Kafka transaction, and so the
// relay's memory. A larger row is sent alone. The default is 16 MiB.
func BatchBytes(n int) RelayOpt { return relayOpt(func(c *relayConfig) { c.batchBytes = n }) }

// PollEvery sets how often the active relay looks for rows, unless it has a backlog. The default is
// 20 ms. If queries that find nothing are slow, the relay polls less often: it waits ten times as long
// as such a query takes, up to a second.
func PollEvery(d time.Duration) RelayOpt { return relayOpt(func(c *relayConfig) { c.pollEvery = d }) }

// Lease sets how long standby relays wait for a heartbeat of the active relay before one of them takes
// over. The default is 10 s, and the minimum is 100 ms. Give all relays the same value. A lease that is
// too short causes needless takeovers, but never loses or duplicates a record.
func Lease(d time.Duration) RelayOpt { return relayOpt(func(c *relayConfig) { c.lease = d }) }

// Timeout limits each SQL statement and Kafka transaction of the relay, and is its transaction timeout.
// The default is 30 s, and the minimum 1 s. A batch that takes longer is repeated with half of the rows.
func Timeout(d time.Duration) RelayOpt { return relayOpt(func(c *relayConfig) { c.timeout = d }) }

// ProducerOpts sets kgo's options for the records, such as compression, the partitioner and
// kgo.ProducerBatchMaxBytes. The options that producer.New rejects are rejected here too. The default
// kgo.ProducerLinger is 10 ms. The relay ignores kgo.ManualFlushing, because it decides when to flush.
func ProducerOpts(opts ...kgo.ProducerOpt) RelayOpt {
	opts = slices.Clone(opts)
	return relayOpt(func(c *relayConfig) { c.producerOpts = append(c.producerOpts, opts...) })
}

// readRelayOpts applies the options to the defaults, and validates the result.
func readRelayOpts(opts []RelayOpt) (relayConfig, error) {
	c := relayConfig{
		batchSize: 5000, grownBatchSize: 20_000, batchBytes: 16 << 20,
		pollEvery: 20 * time.Millisecond, lease: 10 * time.Second, timeout: 30 * time.Second,
		// Without a linger, the first record of a batch would leave in a request of its own.
		producerOpts: []kgo.ProducerOpt{kgo.ProducerLinger(10 * time.Millisecond)},
	}
	for i, o := range opts {
		if o == nil {
			return c, invalidf("option %d is nil", i+1)
		}
		o.apply(&c)
	}
	var errs []error
	require := func(holds bool, format string, args ...any) {
		if !holds {
			errs = append(errs, invalidf(format, args...))
		}
	}
	require(c.batchSize >= 1 && c.batchSize <= maxBatchSize, "BatchSize must be from 1 to %d, not %d", maxBatchSize, c.batchSize)
	require(c.batchBytes >= 1, "BatchBytes must be positive, not %d", c.batchBytes)
	require(c.pollEvery > 0, "PollEvery must be positive, not %v", c.pollEvery)
	require(c.lease >= 100*time.Millisecond, "Lease must be at least 100ms, not %v", c.lease)
	require(c.timeout >= time.Second, "Timeout must be at least 1s, not %v", c.timeout)
	return c, errors.Join(errs...)
}
