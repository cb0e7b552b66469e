package txnloop_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// The advice that follows a reset, to call BumpGeneration, would process records twice here.
func TestErrorCodeForAStartOffsetIsNoReset(t *testing.T) {
	on(t, []setup{withClaims}, 2, func(k *kit) {
		for _, code := range []*kerr.Error{kerr.LeaderNotAvailable, kerr.UnknownServerError} {
			k.produce(10)
			first := k.run(k.mirror)
			k.finished()
			k.pass(time.Second) // for the acknowledgements
			require.NoError(k, first.stop())

			p := k.process()
			offline := p.net.Inject(faultnet.Fault{
				Key: int16(kmsg.DescribeShareGroupOffsets), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
				Edit: func(_ kmsg.Request, resp kmsg.Response) {
					partitions := resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions
					for i := range partitions {
						if partitions[i].Partition == 1 {
							partitions[i].ErrorCode = code.Code
						}
					}
				},
			})
			p.run(k.source(), k.mirror)
			k.pass(2 * time.Minute)
			require.Positive(k, offline.Hits())
			require.ErrorIs(k, p.Status().Err, code)
			require.ErrorContains(k, p.Status().Err, `partition 1 of topic "in"`)
			require.Empty(k, p.said("BumpGeneration"))

			offline.Remove()
			k.produce(10)
			k.finished()
			require.NoError(k, p.stop())
		}
	})
}

// There are more restarts than the delivery limit allows deliveries.
func TestRestartsWithRejectedIDsSpendNoDeliveries(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.produce(5)
		for _, code := range []*kerr.Error{kerr.TransactionalIDAuthorizationFailed, kerr.InvalidTransactionTimeout} {
			for range 3 {
				p := k.process()
				p.inject(kmsg.InitProducerID, faultnet.Answer, faultnet.Forever, code.Code)
				require.ErrorIs(k, p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters)).wait(), code)
				require.Zero(k, p.net.Requests(int16(kmsg.ShareFetch)))
			}
		}
		k.run(k.mirror)
		k.finished()
	})
}

func TestStartWaitsOutTransientErrors(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		for _, f := range []struct {
			key  kmsg.Key
			code *kerr.Error
		}{
			{kmsg.InitProducerID, kerr.CoordinatorLoadInProgress},
			{kmsg.InitProducerID, kerr.UnknownServerError},
			{kmsg.DescribeConfigs, kerr.RequestTimedOut},
		} {
			k.produce(2)
			p := k.process()
			fault := p.inject(f.key, faultnet.Answer, faultnet.Forever, f.code.Code)
			p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
			k.pass(2 * time.Minute)
			require.Positive(k, fault.Hits())
			require.Error(k, p.Status().Err)
			require.Zero(k, p.net.Requests(int16(kmsg.ShareFetch)))
			fault.Remove()
			k.finished()
			require.NoError(k, p.stop())
		}
	})
}

func TestBrokerThatListsNoAuthorizedOperationsIsNotRejected(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		for _, none := range []int32{math.MinInt32, 0} {
			k.produce(2)
			p := k.process()
			edited := p.net.Inject(faultnet.Fault{
				Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
				Edit: func(_ kmsg.Request, resp kmsg.Response) {
					topics := resp.(*kmsg.MetadataResponse).Topics
					for i := range topics {
						topics[i].AuthorizedOperations = none
					}
				},
			})
			p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
			k.finished()
			require.NoError(k, p.stop())
			require.Positive(k, edited.Hits())
		}
	})
}

func TestClaimLogIsNoDeadLetterTopic(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		require.ErrorIs(k, k.run(k.mirror, txnloop.DeadLetters(k.claimLog())).wait(), shareconsumer.ErrClaimLogConfig)
	})
}
