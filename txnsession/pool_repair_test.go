package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// poolInRepair returns a pool that has lost the commit marker of "first". Every EndTxn of its repair suffers action,
// until the fault is removed.
func (o *outage) poolInRepair(action txntest.Action) (*txnsession.Pool, *txntest.Injection) {
	o.Helper()
	pool, err := txnsession.NewPool(o.process(), "g/pool", 1)
	require.NoError(o, err)
	o.Cleanup(func() { _ = pool.Close(context.Background()) })
	require.NoError(o, pool.Initialize(o.ctx()))
	var restore func()
	require.NoError(o, pool.Do(o.ctx(), func(ctx context.Context, s *txnsession.Session) error {
		p, err := producer.New(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(o, err)
		defer func() { restore = o.takeTopicOffline("out") }()
		return p.ProduceSync(ctx, &kgo.Record{Topic: "out", Value: []byte("first")}).FirstErr()
	}))
	bubble.Pass(time.Second)
	restore()
	return pool, o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: action, Times: -1})
}

// awaitRepair cannot count on a certain round of the watcher. One that meets the pool's check for a successor finds the
// session busy, and leaves the repair to the next.
func (o *outage) awaitRepair(cut *txntest.Injection) {
	o.Helper()
	for ctx := o.ctx(); cut.Hits() == 0; bubble.Pass(time.Second) {
		require.NoError(o, ctx.Err(), "no repair has begun")
	}
}

func doNothing(context.Context, *txnsession.Session) error { return nil }

// The empty transaction has bumped the epoch, but the session has not got the response yet.
func TestIdlePoolDoesNotTakeItsOwnRepairForASuccessor(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		pool, cut := o.poolInRepair(txntest.CutAfter)
		o.awaitRepair(cut)
		bubble.Pass(time.Minute)
		cut.Remove()

		require.NoError(o, pool.Do(o.ctx(), doNothing))
		require.Equal(o, []string{"first"}, o.visible())
	})
}

// The empty transaction bumps the epoch before the pool replaces the session, or afterward.
func TestPoolDoesNotTakeTheRepairOfAClosedSessionForASuccessor(t *testing.T) {
	for name, action := range map[string]txntest.Action{"response lost": txntest.CutAfter, "request lost": txntest.CutBefore} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
				pool, cut := o.poolInRepair(action)
				s, err := pool.Acquire(o.ctx())
				require.NoError(o, err)
				o.awaitRepair(cut)
				_ = s.Close(o.ctx()) // it is closed whatever the error
				pool.Release(s)
				bubble.Pass(10 * time.Second)
				cut.Remove()

				require.NoError(o, pool.Do(o.ctx(), doNothing))
				require.Equal(o, []string{"first"}, o.visible())
			})
		})
	}
}
