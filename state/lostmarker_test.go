package state_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// preCommit is a participant that calls a function when the transaction's records are written.
type preCommit func()

func (f preCommit) Flush(context.Context) error { f(); return nil }
func (preCommit) Discard(context.Context) error { return nil }
func (preCommit) Settle(txnsession.Verdict)     {}

// loseCommitMarker has a process commit a=1 while the changelog's partition has no leader, and kills the process before
// the leader is back. The transactional ID is one of partition 0.
func (k *kit) loseCommitMarker(partition int32) {
	k.Helper()
	var restore func()
	takeOffline := sync.OnceValue(func() (err error) {
		restore, err = k.cluster.TakeOffline(changelog, partition)
		return err
	})
	counts := newTable()
	dead := k.startLoop(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if err := count(counts)(ctx, tx, r); err != nil {
			return err
		}
		_, err := tx.Enlist(new(preCommit(func() { _ = takeOffline() })), txnsession.PhaseVerify) // checked below
		return err
	}), counts.Opt()).restores(2)
	k.write(partition, "a")
	dead.commits(1)
	k.Net.DownAll()
	dead.cancel()
	k.NewNet()
	require.NoError(k, takeOffline())
	restore()

	open, err := k.admin().DescribeProducers(k.Ctx(), nil)
	require.NoError(k, err)
	var writers []int64
	for _, p := range open.SortedProducers() {
		if p.CurrentTxnStartOffset >= 0 {
			require.Equal(k, changelog, p.Topic)
			require.Equal(k, partition, p.Partition)
			writers = append(writers, p.ProducerID)
		}
	}
	require.Len(k, writers, 1, "the open transaction")
	listed, err := k.admin().ListTransactions(k.Ctx(), writers, []string{"CompleteCommit"})
	require.NoError(k, err)
	require.Len(k, listed, 1)
	id := listed.TransactionalIDs()[0]
	require.True(k, strings.HasPrefix(id, group+"/"+k.Topic+"/0/"), id)
}

// A member that waits for its restore writes nothing to the changelog, so its netclient would not look for lost markers
// there. Only the owner of partition 0 knows the dead member's transactional ID.
func TestARestoreRepairsTheLostCommitMarkerOfADeadMember(t *testing.T) {
	for name, c := range map[string]struct {
		blocked   int32
		processes int
		isBusy    bool // partition 0 has records, so its owner uses the dead member's IDs
	}{
		"the ID's partition":                   {blocked: 0, processes: 1},
		"another partition":                    {blocked: 1, processes: 1},
		"another partition and process":        {blocked: 1, processes: 2},
		"another partition and a busy process": {blocked: 1, processes: 2, isBusy: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				k.loseCommitMarker(c.blocked)
				want := []string{"a=1", "a=2"}
				if c.isBusy {
					k.write(0, "b", "b", "b")
					want = append(want, "b=1", "b=2", "b=3")
				}
				var successors []*worker
				for range c.processes { // they get their partitions together, when the dead member's session has expired
					successors = append(successors, k.start(newTable(), txnloop.MaxRecords(1)))
				}
				for _, w := range successors {
					w.restores(2 / c.processes)
				}
				k.write(c.blocked, "a")
				bubble.Pass(time.Minute)
				require.ElementsMatch(k, want, k.outputs())
				for _, w := range successors {
					w.stop()
				}
			})
		})
	}
}
