package sharesink_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// The broker locks a whole batch, so no fetch is needed between the Puts of its records.
func TestWorkerThatStopsFetchingSendsItsAcknowledgements(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		const slowOffset = 3
		k.produce(10)
		cfg.Consumer["max.poll.records"] = "1"
		nw := k.network()
		nw.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, EditRequest: func(r kmsg.Request) {
			r.(*kmsg.ShareFetchRequest).MaxRecords = 10 // a real broker exceeds the limit to complete a batch
		}})
		isSlow, proceed := make(chan struct{}), make(chan struct{})
		w := k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			<-time.After(2 * cfg.CommitInterval)
			if rs[0].Offset == slowOffset {
				close(isSlow)
				<-proceed
			}
			return k.mirror(ctx, tc, rs)
		}}))
		<-isSlow
		<-time.After(3100 * time.Millisecond)
		groups, err := kadm.NewClient(k.raw).DescribeShareGroupOffsets(k.ctx(), k.name)
		written := len(k.read(k.out))
		close(proceed)
		require.NoError(k, err)
		require.Positive(k, written)
		require.EqualValues(k, written, groups[k.name].Offsets[k.in][0].StartOffset)
		require.NoError(k, w.stop())
	})
}
