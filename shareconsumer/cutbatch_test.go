package shareconsumer_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// cutAbortedBatch puts the group's start offset inside an aborted batch of 1,500 records.
func (k *kit) cutAbortedBatch() {
	k.Helper()
	k.config("share.isolation.level", "read_committed")
	k.batchInTransaction(kgo.TryAbort, 1500)
	k.moveTo(40)
}

// failedFetches counts the fetches in which a partition fails with UNKNOWN_SERVER_ERROR.
func (k *kit) failedFetches() *atomic.Int32 {
	failed := new(atomic.Int32)
	k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
		for _, p := range partitionsOf(resp) {
			if p.ErrorCode == kerr.UnknownServerError.Code {
				failed.Add(1)
				return
			}
		}
	})
	return failed
}

func TestMemberSkipsTheAbortedBatchThatTheStartOffsetCuts(t *testing.T) {
	t.Parallel()
	for _, b := range backends[:2] {
		t.Run(b.Name, func(t *testing.T) {
			on(t, b, func(k *kit) {
				k.cutAbortedBatch()
				k.write("behind")
				failed := k.failedFetches()
				c := k.consumer(shareconsumer.MaxRecords(400), shareconsumer.MaxRecordsStrict())
				recs := k.poll(c, 1)
				require.Equal(k, "behind", string(recs[0].Value))
				require.EqualValues(k, 1, recs[0].DeliveryCount(), "the aborted batch fills each failed fetch")
				require.Positive(k, failed.Load())
				recs[0].Ack(kgo.AckAccept)
				k.beginsAt(c, 1500)
			})
		})
	}
}

func TestCutBatchCostsOtherRecordsOneDeliveryAtMost(t *testing.T) {
	for name, opts := range map[string][]shareconsumer.Opt{
		"whole batches": {shareconsumer.MaxRecords(5000)},
		"strict":        {shareconsumer.MaxRecords(10), shareconsumer.MaxRecordsStrict()},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.cutAbortedBatch()
				k.produce(30)
				failed := k.failedFetches()
				ctx, cancel := context.WithCancel(k.Within(45 * time.Second))
				defer cancel()
				got := make(chan *shareconsumer.Record, 2000)
				var members sync.WaitGroup
				for range 5 {
					c := k.consumer(opts...)
					members.Go(func() {
						for r, err := range c.Records(ctx) {
							if err == nil {
								r.Ack(kgo.AckAccept)
								got <- r
							}
						}
						assert.NoError(k, c.Close(k.Ctx()))
					})
				}
				members.Wait()
				require.Len(k, got, 30)
				for range 30 {
					r := <-got
					require.NotEqual(k, "in a transaction", string(r.Value))
					require.LessOrEqual(k, r.DeliveryCount(), int32(2))
				}
				before := failed.Load()
				require.Positive(k, before)
				k.nothing(k.consumer(), time.Minute)
				require.Equal(k, before, failed.Load(), "no expired lock makes fetches fail again")
			})
		})
	}
}

// The opposite case: the error alone is no reason to acknowledge anything.
func TestCutBatchOfCommittedRecordsIsNotSkipped(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.isolation.level", "read_committed")
		k.batchInTransaction(kgo.TryAbort, 5)
		k.batchInTransaction(kgo.TryCommit, 100)
		k.moveTo(46)
		fault := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: 1, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				for _, p := range partitionsOf(resp.(*kmsg.ShareFetchResponse)) {
					p.ErrorCode = kerr.UnknownServerError.Code
				}
			},
		})
		recs := k.poll(k.consumer(), 60)
		require.Equal(k, 1, fault.Hits())
		require.EqualValues(k, 46, recs[0].Offset)
		require.EqualValues(k, 2, recs[0].DeliveryCount(), "the failed fetch had locked it")
	})
}
