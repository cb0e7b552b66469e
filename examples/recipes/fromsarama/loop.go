// Package fromsarama replaces a sarama service with a loop. See docs/migrating.md#from-sarama.
package fromsarama

import (
	"hash/fnv"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// NewLoop returns a loop that can replace a service with sarama's default settings.
func NewLoop(nc *netclient.Client, handle txnloop.Handler) (*txnloop.Loop, error) {
	orders := txnloop.ConsumerGroup("billing", []string{"orders"}, kgo.Balancers(kgo.RangeBalancer()))
	partitioner := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaCompatHasher(fnv32a)))
	return txnloop.New(nc, orders, handle, txnloop.ProducerOpts(partitioner), txnloop.DeadLetters("bad-orders"))
}

func fnv32a(key []byte) uint32 {
	h := fnv.New32a()
	_, _ = h.Write(key) // never fails
	return h.Sum32()
}
