package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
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
