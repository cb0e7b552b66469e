package relaytest_test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/released"
	"github.com/ktxn/ktxn/outbox"
)

// The relay of 7562c095 sends at most 5,000 rows at a time by default. It may take over during a deployment.
func TestReleasedRelayRecoversFromTheReceiptOfAGrownBatch(t *testing.T) {
	testkit.Recompiles(t)
	program, err := released.Build(t.Context(), "7562c095", "e2e/databases/relaytest/testdata/relay", t.TempDir())
	require.NoError(t, err)

	s := newShop(t, dbtest.SQLite)
	s.addBacklog(grownBatch + usualBatch)
	s.leaveUndeleted(outbox.BatchSize(grownBatch)) // on the real clock, growth would depend on the machine's load
	require.Len(t, s.committed(s.topic), grownBatch)
	require.Equal(t, grownBatch+usualBatch, s.rows())

	relay := exec.CommandContext(t.Context(), program, s.database.DSN, s.tableName, s.name, s.cluster.ListenAddrs()[0])
	relay.Stderr = t.Output()
	require.NoError(t, relay.Start())
	t.Cleanup(func() { _ = relay.Wait() })
	s.verify()
}
