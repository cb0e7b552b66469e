package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

func TestDataDirKeepsTransactions(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	start := func() *txntest.Cluster {
		c, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KfakeOpts(kfake.DataDir(dir)))
		require.NoError(t, err)
		return c
	}
	c := start()
	r := newRaw(t, c, "id")
	o := r.init()
	r.work(o, 0, "x", 5)
	code, o := r.endTxn(o, true, 5)
	require.Zero(t, code)
	c.Close()

	c = start()
	defer c.Close()
	require.Equal(t, []string{"x"}, committed(t, c))
	r = newRaw(t, c, "id")
	require.Equal(t, kerr.ProducerFenced.Code, r.tryInit(owner{o.id, o.epoch - 1}).ErrorCode)
	next := r.init(o)
	require.Equal(t, o.plus(1), next)
	r.work(next, 0, "y", 5)
	code, _ = r.endTxn(next, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"x", "y"}, committed(t, c))
}

// They must not time out after a restart.
func TestDataDirKeepsTwoPhaseTransactions(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	start := func() *txntest.Cluster {
		c, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KIP939(), txntest.KfakeOpts(kfake.DataDir(dir)))
		require.NoError(t, err)
		return c
	}
	c := start()
	r := newRaw(t, c, "id")
	r.edit = twoPhase
	o := r.init()
	r.work(o, 0, "x", 5)
	c.Close()

	c = start()
	defer c.Close()
	r = newRaw(t, c, "id")
	require.Equal(t, "Ongoing", r.describe().State)
	c.Advance(365 * 24 * time.Hour)
	r.edit = func(req *wire.InitProducerIDRequest) { twoPhase(req); keep(req) }
	resp := r.tryInit()
	require.Zero(t, resp.ErrorCode)
	require.Equal(t, o, ongoing(resp))
	code, _ := r.endTxn(identityOf(resp), true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"x"}, committed(t, c))
}

func TestDataDirForgetsStagedAcks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := newScene(t, txntest.KfakeOpts(kfake.DataDir(dir)), txntest.KIP1289(txntest.LocksHeld))
	require.Zero(t, s.a.ack(one(2, accept)))
	s.a.mustStage(s.r, s.o, ack{0, 1, []int8{accept}})
	s.a.cl.Close()
	s.b.cl.Close()
	s.r.cl.Close()
	s.c.Close()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.KfakeOpts(kfake.DataDir(dir)), txntest.KIP1289(txntest.LocksHeld))
	s.b.opts, s.b.next = c.Opts(), 0
	s.b.connect()
	require.ElementsMatch(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {1, 0, 0, 2}}, split(s.b.await()))
}
