package txnloop_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
)

func shortenGapList(_ kmsg.Request, resp kmsg.Response) {
	resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs = []kmsg.DescribeConfigsResponseResourceConfig{{Name: "offset.metadata.max.bytes", Value: new("200")}}
}

func TestGapListThatPostponementsFillIsNoFailure(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		p, due := k.process(), time.Now().Add(time.Minute)
		described := p.rewriteResponses(kmsg.DescribeConfigs, shortenGapList)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if wait := time.Until(due); number(recs[0]) == 0 && wait > 0 {
				return txnloop.Postpone(wait)
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.Concurrency(8), txnloop.CommitPastGaps()).awaitPartitions(1)
		k.eventually("the limit is requested", func() bool { return described.Hits() > 0 })
		k.keys = 2
		k.produce(220)
		k.pass(10 * time.Second)
		require.Less(k, p.Stats().Records, int64(110), "the list is not full")
		p.requireNoFailure()
		k.pass(time.Minute)
		k.closedGaps()
	})
}

// No record fails: the gaps are those of a slow key.
func TestFullGapListSetsStatusErr(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		p, proceed := k.process(), make(chan struct{})
		described := p.rewriteResponses(kmsg.DescribeConfigs, shortenGapList)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				select {
				case <-proceed:
				case <-ctx.Done():
				}
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.Concurrency(8), txnloop.CommitPastGaps()).awaitPartitions(1)
		k.eventually("the limit is requested", func() bool { return described.Hits() > 0 })
		k.keys = 2
		k.produce(20)
		p.awaitRecords(10)
		require.NoError(k, p.Status().Err, "the gaps fit")

		k.produce(200)
		p.awaitFailure("close gaps")
		k.pass(time.Second)
		err := p.Status().Err
		require.ErrorContains(k, err, "gaps fill the brokers' offset.metadata.max.bytes")
		require.ErrorContains(k, err, "offset 0 of partition 0")
		close(proceed)
		k.closedGaps()
		require.NoError(k, p.Status().Err)
	})
}
