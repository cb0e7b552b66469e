package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/markerrepair"
)

// A loop's other ID refreshes an idle offset, so the group has the lost commit's offsets. The loop then rejoins, and takes
// its own ID over, which aborts a transaction that never reached the group.
func TestOwnTakeoverDoesNotHideALostCommitWhoseOffsetsTheGroupHas(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		nc := p.TransactionSession().Client()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(p, "g", 10))
		restore := o.cluster.TakeGroupOffline("g")
		o.commit(p)
		restore()
		var same kadm.Offsets
		same.Add(kadm.Offset{Topic: "in", At: 10, LeaderEpoch: -1})
		require.NoError(o, kadm.NewClient(o.admin).CommitAllOffsets(o.ctx(), "g", same))
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.produce(p, 0, "aborted"))
		require.True(o, o.pending())

		sources.AdoptOrphans(o.ctx(), nc, markerrepair.Orphans{
			Group: "g", Offsets: map[string][]int32{"in": {0}}, IDs: func(context.Context) ([]string, error) { return []string{"g/id"}, nil },
		})
		require.NoError(o, o.producerOf(nc, "g/id").Close(o.ctx()))
		bubble.Pass(time.Minute)
		o.requireSettled(10)
	}, documented)
}
