package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
)

func TestLostCommitThatChangesOnlyMetadataIsRepaired(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		send := func(metadata string) error {
			return door.Of(p.TransactionSession()).SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: 10}}},
				map[coordinator.Partition]string{{Topic: "in"}: metadata}, txnsession.Unfenced("g"))
		}
		o.begin(p, "first", 10)
		o.commit(p)
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, send("committed"))
		restore := o.cluster.TakeGroupOffline("g")
		o.commit(p)
		restore()
		require.NoError(o, p.Begin(o.ctx()))
		door.Of(p.TransactionSession().Client()).NoteOutage()
		if err := send("aborted"); err != nil {
			require.ErrorIs(o, err, txnsession.ErrLostMarker)
		}
		o.abort(p)
		bubble.Pass(time.Minute)
		offsets, err := kadm.NewClient(o.admin).FetchOffsets(o.ctx(), "g")
		require.NoError(o, err)
		require.Equal(o, "committed", offsets["in"][0].Metadata)
	})
}
