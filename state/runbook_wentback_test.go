package state_test

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/state"
)

func TestTableIsExactAfterItsInputWentBackAndWasResetAsTheRunbookSays(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a", "a")
		k.write(0, "a")
		input := k.topicID(k.Topic)
		var denied atomic.Bool
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: -1, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, resp kmsg.Response) {
			for _, topic := range resp.(*kmsg.FetchResponse).Topics {
				for i, p := range topic.Partitions {
					if topic.TopicID == input && len(p.RecordBatches) > 0 && !denied.Swap(true) {
						topic.Partitions[i].ErrorCode, topic.Partitions[i].RecordBatches = kerr.OffsetOutOfRange.Code, nil
					}
				}
			}
		}})
		require.ErrorContains(k, k.start(newTable()).failure(), "the input does not have offset 2")
		k.resetOffset(0, 2)
		k.start(newTable(state.AcceptOffsets())).commits(1).stop()
		require.Equal(k, []string{"a=1", "a=2", "a=3"}, k.outputs())
	})
}
