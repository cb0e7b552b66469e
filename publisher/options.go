package publisher

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Opt is an option for [New].
type Opt interface{ apply(*config) }

type config struct {
	producerOpts []kgo.ProducerOpt
	sessionOpts  []txnsession.Opt
}

type opt func(*config)

func (o opt) apply(c *config) { o(c) }

// ProducerOpts adds options for the producers that write the records. They are those of
// [github.com/ktxn/ktxn/producer.New], with these differences:
//
//   - MaxBufferedRecords and MaxBufferedBytes limit the records that the publisher has copied,
//     for all calls together. A call that exceeds a limit on its own takes the whole buffer.
//   - ProducerLinger and ManualFlushing have no effect, because each transaction is flushed
//     immediately.
//   - RecordDeliveryTimeout acts like a deadline of each call's context.
//   - The partitioner runs more than once for a record. Where it requires consistency, it must
//     choose the same partition each time.
func ProducerOpts(opts ...kgo.ProducerOpt) Opt {
	return opt(func(c *config) { c.producerOpts = append(c.producerOpts, opts...) })
}

// SessionOpts adds options for the publisher's sessions, such as [txnsession.TransactionTimeout].
func SessionOpts(opts ...txnsession.Opt) Opt {
	return opt(func(c *config) { c.sessionOpts = append(c.sessionOpts, opts...) })
}
