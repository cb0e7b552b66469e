package txnloop_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// withoutMetadata calls begin, and lets 10 s pass, while each broker responds like one that has just started with ZooKeeper.
func (k *kit) withoutMetadata(net *faultnet.Net, begin func()) {
	k.Helper()
	starting := net.Inject(faultnet.Fault{
		Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			metadata := resp.(*kmsg.MetadataResponse)
			for i, topic := range metadata.Topics {
				metadata.Topics[i] = kmsg.MetadataResponseTopic{Topic: topic.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
			}
		},
	})
	begin()
	k.pass(10 * time.Second)
	require.Positive(k, starting.Hits())
	starting.Remove()
}

func TestUnknownTopicRetriesLetADeadLetterOutlastARestart(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		called, release := make(chan struct{}, 1), make(chan struct{})
		reject := txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			select {
			case called <- struct{}{}:
			default:
			}
			<-release
			tx.Reject(r, kerr.InvalidRecord)
			return nil
		})
		p := k.run(reject, txnloop.DeadLetters(k.letters), txnloop.ProducerOpts(kgo.UnknownTopicRetries(30)))
		<-called
		k.withoutMetadata(p.net, func() { close(release) })
		k.finished(0)
	})
}
