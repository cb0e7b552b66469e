package txnloop_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// rejectOffsets fails each TxnOffsetCommit whose metadata exceeds a limit in total.
func (p *process) rejectOffsets(limit int, err *kerr.Error) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{
		Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Answer, Times: faultnet.Forever, Code: err.Code,
		Match: func(r faultnet.Request) bool {
			req, _ := r.Decode()
			size := 0
			for _, sent := range req.(*kmsg.TxnOffsetCommitRequest).Topics[0].Partitions {
				size += len(*sent.Metadata)
			}
			return size > limit
		},
	})
}

func TestGapsStayWithinTheBrokersLimit(t *testing.T) {
	small := kafkatest.Latest()
	small.Overrides = "offset.metadata.max.bytes=200"
	for _, mayDescribe := range []bool{true, false} {
		t.Run(fmt.Sprint("may describe: ", mayDescribe), func(t *testing.T) {
			on(t, []setup{cooperative, eagerTV0, {name: "kafka", kafka: &small}}, 1, func(k *kit) {
				p := k.process()
				if k.kafka == nil {
					p.rejectOffsets(200, kerr.OffsetMetadataTooLarge)
				}
				described := p.rewriteResponses(kmsg.DescribeConfigs, func(_ kmsg.Request, resp kmsg.Response) {
					if r := &resp.(*kmsg.DescribeConfigsResponse).Resources[0]; !mayDescribe {
						r.ErrorCode, r.Configs = kerr.ClusterAuthorizationFailed.Code, nil
					} else if k.kafka == nil {
						r.Configs = []kmsg.DescribeConfigsResponseResourceConfig{{Name: "offset.metadata.max.bytes", Value: new("200")}}
					}
				})
				var isFixed atomic.Bool
				p.runPastGaps(func(n int) bool { return n == 0 && !isFixed.Load() }).awaitPartitions(1)
				k.eventually("the limit is requested", func() bool { return described.Hits() > 0 })
				k.keys = 2
				k.produce(600)
				p.awaitRecords(10)
				k.eventually("the limit is known", func() bool { return mayDescribe || len(p.failed("commit")) > 0 })
				if k.kafka == nil {
					k.pass(time.Minute)
				}
				require.Less(k, p.Stats().Records, int64(60))
				require.ErrorContains(k, p.awaitFailure("close gaps").Err, "offset 0 of partition 0")
				k.eventually("the status names the setting", func() bool {
					return strings.Contains(fmt.Sprint(p.Status().Err), "gaps fill the brokers' offset.metadata.max.bytes")
				})
				isFixed.Store(true)
				k.closedGaps()
				require.Equal(k, mayDescribe, len(p.failed("commit")) == 0)
				require.LessOrEqual(k, len(p.failed("commit")), 3)
			})
		})
	}
}

func TestStoredGapsOutlastALoweredLimit(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.leaveGaps()
		p := k.process()
		lowered := p.rejectOffsets(10, kerr.OffsetMetadataTooLarge)
		require.ErrorContains(k, p.runPastGaps(oneOf(7)).awaitFailure("commit").Err, "raise the brokers' offset.metadata.max.bytes")
		k.pass(time.Minute)
		require.Less(k, lowered.Hits(), 100, "commits back off")
		require.NoError(k, p.stop())
		k.run(k.mirror)
		k.closedGaps()
	})
}

func TestMetadataOfManyPartitionsIsSentInSeveralRequests(t *testing.T) {
	for _, limit := range []int{1 << 20, 200 << 10} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			on(t, []setup{cooperative, eagerTV0}, 300, func(k *kit) {
				var offsets kadm.Offsets
				text := offsetmeta.Metadata{Sections: map[string]string{"later": strings.Repeat("x", 4000)}}.Encode()
				for i := range int32(k.partitions) {
					offsets.Add(kadm.Offset{Topic: k.in, Partition: i, LeaderEpoch: -1, Metadata: text})
				}
				require.NoError(k, k.admin.CommitAllOffsets(k.Context(), k.group, offsets))
				k.produce(k.partitions)
				p := k.process()
				tooLarge := p.rejectOffsets(limit, kerr.UnknownServerError)
				p.run(k.source(), k.mirror)
				k.finished()
				require.Equal(k, limit < 1<<20, tooLarge.Hits() > 0)
				stored, err := k.admin.FetchOffsets(k.Context(), k.group)
				require.NoError(k, err)
				stored.Each(func(o kadm.OffsetResponse) { require.EqualValues(k, 1, o.At) })
			})
		})
	}
}

// The gaps are at 2 and 7, and 7 still fails.
func TestCommitsPastGapsResumeWhenTheMetadataLimitIsRaisedAgain(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.leaveGaps()
		p := k.process()
		lowered := p.rejectOffsets(10, kerr.OffsetMetadataTooLarge)
		p.runPastGaps(oneOf(7)).awaitFailure("commit")
		k.pass(20 * time.Second)
		require.EqualValues(k, 2, k.committed(0))
		lowered.Remove()
		k.pass(20 * time.Second)
		require.EqualValues(k, 7, k.committed(0))
		require.ElementsMatch(k, []int{0, 1, 2, 3, 4, 5, 6, 8, 9}, k.read(k.out))
	})
}

// fillGapList expects that the list of gaps is full after about n gaps, and that the next owner can read it. Every other
// record has the failing key, so each success needs a gap.
func (k *kit) fillGapList(n int) {
	k.Helper()
	k.keys = 2
	k.produce(3 * n)
	p := k.process().runPastGaps(oneOf(0))
	p.awaitManyRecords(n)
	p.awaitFailure("close gaps")
	require.NoError(k, p.stop())
	require.Empty(k, p.failed("commit"))
	require.InEpsilon(k, n, p.Stats().Records, 0.1)

	k.process().runPastGaps(oneOf()).awaitManyRecords(k.sent - int(p.Stats().Records))
	k.closedGaps()
}

// awaitManyRecords is awaitRecords, except that on a real clock it fails only if the loop stands still. The records of
// one key take turns, so a deadline for all of them would test how soon a busy machine schedules a goroutine.
func (p *process) awaitManyRecords(n int) {
	p.k.Helper()
	for p.k.kafka != nil && p.Stats().Records < int64(n) {
		p.awaitRecords(min(n, int(p.Stats().Records)+1))
	}
	p.awaitRecords(n)
}

func TestDefaultMetadataSettingHolds1500Gaps(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) { k.fillGapList(1500) })
}

// docs/reference/txnloop-concurrency.md advises raising this setting for a longer list.
func TestLargestMetadataSettingHoldsEightTimesTheGaps(t *testing.T) {
	raised := kafkatest.Latest()
	raised.Overrides = "offset.metadata.max.bytes=32767"
	on(t, []setup{{name: "kafka", kafka: &raised}}, 1, func(k *kit) { k.fillGapList(8 * 1500) })
}
