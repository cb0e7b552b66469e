package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestDamagedBatchIsReportedWithItsOffset(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		k.produce(1)
		p := k.process()
		damage := p.rewriteResponses(kmsg.Fetch, func(_ kmsg.Request, resp kmsg.Response) {
			for _, topic := range resp.(*kmsg.FetchResponse).Topics {
				if raw := topic.Partitions[0].RecordBatches; len(raw) > 0 {
					raw[len(raw)-1]++
				}
			}
		})
		p.run(k.source(), k.mirror).awaitRecords(3)
		k.eventually("the offset is logged", func() bool { return len(p.said(`partition 0 of topic "in": cannot read the batch at offset 3`)) > 0 })
		damage.Remove()
		k.finished()
	})
}

func TestDeadLetterTopicIsAutoCreated(t *testing.T) {
	creating := setup{name: "brokers create topics", cluster: []txntest.Opt{txntest.KfakeOpts(kfake.AllowAutoTopicCreation())}}
	on(t, []setup{creating, cooperative}, 1, func(k *kit) {
		k.letters = "missing"
		require.ErrorIs(k, k.run(k.mirror, txnloop.DeadLetters(k.letters)).wait(), kerr.UnknownTopicOrPartition)
		k.opts = append(k.opts, kgo.AllowAutoTopicCreation())
		k.produce(3)
		p := k.run(k.mirror, txnloop.DeadLetters(k.letters))
		if k.name != creating.name {
			require.ErrorIs(k, p.wait(), kerr.UnknownTopicOrPartition)
			return
		}
		p.awaitRecords(3)
		require.Empty(k, p.failed("start"))
	})
}

func TestInconsistentProtocolNamesTheBalancerOption(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 1, func(k *kit) {
		k.process().run(k.consumerGroup(eagerOpts...), k.mirror).awaitPartitions(1)
		err := k.run(k.mirror).wait()
		require.ErrorIs(k, err, kerr.InconsistentGroupProtocol)
		require.ErrorContains(k, err, "kgo.Balancers")
		require.NotContains(k, err.Error(), "share group")
		k.produce(3)
		k.finished() // by the first member
	})
}

func TestConsumerGroupNamesAShareGroupThatHasItsName(t *testing.T) {
	on(t, []setup{withClaims, kafkaShare}, 1, func(k *kit) {
		shared := k.run(k.mirror)
		shared.awaitPartitions(1)
		require.NoError(k, shared.stop())
		classic, serverSide := k.process(), k.process()
		if k.kafka == nil { // the embedded cluster lets groups of different types have one name
			classic.inject(kmsg.JoinGroup, faultnet.Answer, faultnet.Forever, kerr.InconsistentGroupProtocol.Code)
			serverSide.inject(kmsg.ConsumerGroupHeartbeat, faultnet.Answer, faultnet.Forever, kerr.GroupIDNotFound.Code)
		}
		err := classic.run(k.consumerGroup(), k.mirror).wait()
		require.ErrorIs(k, err, kerr.InconsistentGroupProtocol)
		require.ErrorContains(k, err, "belongs to a share group")
		require.NotContains(k, err.Error(), "kgo.Balancers")

		serverSide.run(k.consumerGroup(kip848Opts...), k.mirror)
		require.ErrorContains(k, serverSide.awaitFailure("poll").Err, "belongs to a share group")
	})
}

func TestShareGroupReportsAStateTopicThatCannotBeCreated(t *testing.T) {
	small := withClaims
	small.cluster = []txntest.Opt{txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"share.coordinator.state.topic.replication.factor": "3"}))}
	on(t, []setup{small}, 1, func(k *kit) {
		p := k.process()
		p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) { resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment = nil },
		})
		p.run(k.source(), k.mirror)
		require.ErrorContains(k, p.requireReported().Err, "cannot create __share_group_state")
		for range 30 {
			k.pass(time.Second)
			require.ErrorContains(k, p.Status().Err, "cannot create __share_group_state")
		}
	})
}
