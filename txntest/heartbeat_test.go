package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

func session(d time.Duration) func(*wire.InitProducerIDRequest) {
	return func(req *wire.InitProducerIDRequest) {
		req.TransactionSessionTimeoutMillis = int32(d.Milliseconds())
	}
}

func TestSessionTimeoutAbortsTheTransaction(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP1309())
	r := newRaw(t, c, "id")
	r.timeout, r.edit = 14*time.Minute, session(2*time.Minute)
	o := r.init()
	require.Zero(t, r.heartbeat(o))
	c.Advance(time.Hour)
	r.work(o, 0, "x", 5)
	for range 5 {
		c.Advance(110 * time.Second)
		require.Zero(t, r.heartbeat(o))
	}
	require.Equal(t, "Ongoing", r.describe().State)
	c.Advance(110 * time.Second)
	require.Zero(t, r.produce(o, 1, "y", 12), "a Produce is no heartbeat")
	c.Advance(10 * time.Second)
	require.Equal(t, "CompleteAbort", r.describe().State)
	require.Equal(t, kerr.TransactionAbortable.Code, r.heartbeat(o), "the owner must abort and can then continue")
	code, next := r.endTxn(o, true, 5)
	require.Equal(t, kerr.InvalidTxnState.Code, code)
	require.Zero(t, next.id+1)
	code, next = r.endTxn(o, false, 5)
	require.Zero(t, code)
	require.Equal(t, o.plus(1), next)

	r.work(next, 0, "z", 5)
	require.Zero(t, r.heartbeat(next))
	code, _ = r.endTxn(next, true, 5)
	require.Zero(t, code)
	c.Advance(time.Hour)
	require.Equal(t, []string{"z"}, committed(t, c))
}

func TestHeartbeatResponses(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP1309())
	r := newRaw(t, c, "id")
	require.Equal(t, kerr.InvalidProducerIDMapping.Code, r.heartbeat(owner{1, 0}), "the ID has no owner")
	o := r.init()
	require.Equal(t, kerr.InvalidProducerIDMapping.Code, r.heartbeat(owner{o.id + 1, o.epoch}))
	require.Equal(t, kerr.ProducerFenced.Code, r.heartbeat(o.plus(1)))
	n := r.init()
	require.Equal(t, kerr.ProducerFenced.Code, r.heartbeat(o), "fenced")
	r.work(n, 0, "x", 5)
	resume := c.StallMarkers()
	code, _ := r.endTxn(n, true, 5)
	require.Zero(t, code)
	require.Zero(t, r.heartbeat(n.plus(1)), "while the markers are being written")
	resume()
}

func TestRecoveredTransactionHasTheNewSession(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP939(), txntest.KIP1309())
	both := func(d time.Duration) func(*wire.InitProducerIDRequest) {
		return func(req *wire.InitProducerIDRequest) { keep(req); session(d)(req) }
	}
	r := newRaw(t, c, "id")
	r.timeout, r.edit = 14*time.Minute, session(2*time.Minute)
	r.work(r.init(), 0, "x", 5)
	c.Advance(time.Minute)
	r.edit = both(4 * time.Minute)
	recovered := identityOf(r.tryInit())
	c.Advance(3 * time.Minute)
	require.Equal(t, "Ongoing", r.describe().State)
	require.Zero(t, r.heartbeat(recovered))
	c.Advance(3 * time.Minute)
	require.Equal(t, "Ongoing", r.describe().State)
	r.edit = both(20 * time.Second)
	require.Zero(t, r.tryInit().ErrorCode)
	c.Advance(20 * time.Second)
	require.Equal(t, "CompleteAbort", r.describe().State)
}
