package txnloop_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// wireMeter counts the bytes of requests and responses by API key.
type wireMeter [kmsg.MaxKey + 1]atomic.Int64

func (m *wireMeter) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, e2e kgo.BrokerE2E) {
	m[key].Add(int64(e2e.BytesWritten + e2e.BytesRead))
}

func (k *kit) meteredProcess() (*process, *wireMeter) {
	p, m := k.process(), new(wireMeter)
	p.nc = k.client(kgo.Dialer(p.net.Dial), kgo.WithLogger(&p.log), netclient.WithHooks(p, m))
	return p, m
}

const bulkySize = 100 << 10

// produceBulky writes the next n numbers to one partition, as records of bulkySize.
func (k *kit) produceBulky(partition int32, n int) {
	k.Helper()
	padding := []kgo.RecordHeader{{Key: "padding", Value: make([]byte, bulkySize)}}
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Partition: partition, Value: fmt.Append(nil, k.sent), Headers: padding}
		k.sent++
	}
	require.NoError(k, k.kgo(kgo.ProducerBatchCompression(kgo.NoCompression())).ProduceSync(k.Context(), recs...).FirstErr())
}

// storeFinished commits offset 0, with ranges that were finished in leader epoch 0.
func (k *kit) storeFinished(partition int32, ranges ...scheduler.Range) {
	k.Helper()
	text := offsetmeta.Metadata{TopicID: k.inputID(), Finished: scheduler.Finished{Ranges: ranges}}.Encode()
	o := kadm.Offset{Topic: k.in, Partition: partition, LeaderEpoch: -1, Metadata: text}
	require.NoError(k, k.admin.CommitAllOffsets(k.Context(), k.group, kadm.Offsets{k.in: {partition: o}}))
}

func (k *kit) awaitOffset(partition int32, offset int64) {
	k.Helper()
	k.eventually(fmt.Sprint("offset ", offset, " is committed"), func() bool { return k.committed(partition) == offset })
}

func TestNextOwnerSeeksOverLongFinishedRanges(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 2, func(k *kit) {
		k.produceBulky(0, 202)
		k.produceBulky(1, 100)
		k.storeFinished(0, scheduler.Range{From: 1, To: 100}, scheduler.Range{From: 101, To: 200})
		k.storeFinished(1, scheduler.Range{From: 1, To: 100})
		require.NoError(k, k.embedded.MoveLeader(k.in, 0, 0)) // a new leader epoch is no truncation
		var calls callLog
		p, meter := k.meteredProcess()
		p.run(k.source(), calls.wrap(k.mirror))
		k.awaitOffset(0, 202)
		k.awaitOffset(1, 100)
		require.ElementsMatch(k, []int{0, 100, 200, 201, 202}, calls.all())
		require.Less(k, meter[kmsg.Fetch].Load(), int64(k.sent*bulkySize/3))
		k.pass(reportLimit)
		require.Empty(k, p.failures)
	})
}

// The log was truncated to offset 90, and a new leader has written other records from there.
func TestSeekDoesNotSkipRecordsThatReplacedFinishedOnes(t *testing.T) {
	for name, written := range map[string]int{"the log ends with the range": 10, "the log is longer": 12} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produceBulky(0, 90)
				require.NoError(k, k.embedded.MoveLeader(k.in, 0, 0))
				k.produce(written)
				k.storeFinished(0, scheduler.Range{From: 1, To: 100})
				var calls callLog
				k.run(calls.wrap(k.mirror))
				k.awaitOffset(0, int64(k.sent))
				require.Len(k, calls.all(), 1+written)
				require.Equal(k, []int{0, 90}, calls.all()[:2])
			})
		})
	}
}

// The lookup of the log's end at the start returns nothing, so the list still reaches beyond the log.
func TestSeekStaysWithinTheLog(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produceBulky(0, 50)
		k.storeFinished(0, scheduler.Range{From: 1, To: 100})
		p := k.process()
		unknown := p.rewriteResponses(kmsg.ListOffsets, func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = -1
		})
		p.run(k.groupThatResetsTo(kgo.NoResetOffset()), k.mirror)
		k.awaitOffset(0, 50)
		require.Positive(k, unknown.Hits())
		require.NoError(k, p.stop())
	})
}

// The log is truncated after the first fetch. kgo resets an offset beyond the log to its start.
func TestSeekBeyondTheLogIsUndone(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produceBulky(0, 50)
		k.storeFinished(0, scheduler.Range{From: 1, To: 100})
		p := k.process()
		p.rewriteResponses(kmsg.ListOffsets, func(req kmsg.Request, resp kmsg.Response) {
			if !listsLogStart(req) && p.net.Requests(int16(kmsg.Fetch)) == 0 {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 100
			}
		})
		longer := p.net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].HighWatermark = 100
		}})
		var calls callLog
		p.run(k.source(), calls.wrap(k.mirror))
		k.awaitOffset(0, 50)
		require.Positive(k, longer.Hits())
		require.Equal(k, []int{0}, calls.all())
	})
}

func TestSeekDoesNotDropMoreThanItSaves(t *testing.T) {
	on(t, []setup{cooperative}, 8, func(k *kit) {
		k.produceBulky(0, 45)
		k.storeFinished(0, scheduler.Range{From: 1, To: 45})
		for i := range int32(7) {
			k.produceBulky(i+1, 30)
		}
		p, meter := k.meteredProcess()
		var hasSought atomic.Bool
		p.net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Rewrite, Match: func(r faultnet.Request) bool {
			req, _ := r.Decode()
			for _, topic := range req.(*kmsg.FetchRequest).Topics {
				for _, from := range topic.Partitions {
					hasSought.CompareAndSwap(false, from.FetchOffset == 44)
				}
			}
			return false
		}})
		roomForAllPartitions := txnloop.MaxBufferedBytes(2 << 30) // even in the first response
		p.run(k.source(), k.mirror, roomForAllPartitions).awaitRecords(1 + 7*30)
		k.awaitOffset(0, 45)
		require.Less(k, meter[kmsg.Fetch].Load(), int64(k.sent*bulkySize/100*105))
		require.False(k, hasSought.Load())
	})
}
