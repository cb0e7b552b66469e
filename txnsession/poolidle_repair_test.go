package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The empty transaction has bumped the epoch, but the session has not got the response yet.
func TestIdlePoolDoesNotTakeItsOwnRepairForASuccessor(t *testing.T) {
	inOutage(t, documented, 2, func(o *outage) {
		pool, err := txnsession.NewPool(o.process(), "g/pool", 1)
		require.NoError(o, err)
		defer pool.Close(o.ctx())
		require.NoError(o, pool.Initialize(o.ctx()))
		var restore func()
		require.NoError(o, pool.Do(o.ctx(), func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.New(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(o, err)
			defer func() { restore = o.topicOffline("out") }()
			return p.ProduceSync(ctx, &kgo.Record{Topic: "out", Value: []byte("first")}).FirstErr()
		}))
		o.pass(time.Second)
		restore()
		cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1})
		o.pass(time.Minute)
		require.Positive(o, cut.Hits())
		cut.Remove()

		require.NoError(o, pool.Do(o.ctx(), func(context.Context, *txnsession.Session) error { return nil }))
		require.Equal(o, []string{"first"}, o.visible())
	})
}
