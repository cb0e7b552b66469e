package publisher

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Opt is an option for [New].
type Opt interface{ apply(*config) }

type config struct {
	sessions     int
	producerOpts []kgo.ProducerOpt
	sessionOpts  []txnsession.Opt
}

type opt func(*config)

func (o opt) apply(c *config) { o(c) }

// Sessions sets the number of transactional IDs, which is 32 by default and at least 1. The
// publisher runs one transaction at a time for every eight IDs, rounded up. The other IDs are
// a reserve for repeated calls, and for the transactions that a stalled partition ties up.
//
// Lower n if your ACLs allow only a few IDs. With fewer IDs, fewer stalled partitions make all
// calls wait. With up to three IDs, one partition can, and with five IDs, two can.
//
// Keep at least five IDs if brokers may reject records, because the publisher then repeats the
// calls that shared the failed transaction. In a simulation with 200 calls a second, a round trip
// of 30 ms, a deadline of 1 s and 1% rejected calls, about 40% of the healthy calls timed out
// with one ID, 10% with two, and almost none with five.
//
// Raise n if calls time out in the queue, because large calls or distant brokers keep all running
// transactions busy, which [Stats.WaitingInQueue] shows. For example, 80 calls of 300 KB a second
// at a round trip of 30 ms time out with the default, and succeed with Sessions(128). Small calls
// gain nothing from that, because more transactions cost the brokers more.
//
// If n is lower after a crash, the transactions of the IDs that are no longer used stay open
// until they time out.
func Sessions(n int) Opt { return opt(func(c *config) { c.sessions = n }) }

// ProducerOpts adds options for the producers that write the records. They are those of
// [github.com/ktxn/ktxn/producer.New], with these differences:
//
//   - MaxBufferedRecords and MaxBufferedBytes limit the records that the publisher has copied,
//     for all calls together. A call that needs more than half of a limit counts as half,
//     so that small calls keep the other half. It waits while another such call has space,
//     separately for each limit. MaxBufferedBytes is unlimited by default; set it if your
//     records are large.
//   - ProducerLinger and ManualFlushing have no effect, because each transaction is flushed
//     immediately.
//   - RecordDeliveryTimeout acts like a deadline of each call's context.
//   - The partitioner runs more than once for a record. Where it requires consistency, it must
//     choose the same partition each time. Each session has a partitioner of its own, so
//     RoundRobinPartitioner takes turns within a session, not across all calls.
func ProducerOpts(opts ...kgo.ProducerOpt) Opt {
	return opt(func(c *config) { c.producerOpts = append(c.producerOpts, opts...) })
}

// SessionOpts adds options for the publisher's sessions, such as [txnsession.TransactionTimeout].
func SessionOpts(opts ...txnsession.Opt) Opt {
	return opt(func(c *config) { c.sessionOpts = append(c.sessionOpts, opts...) })
}
