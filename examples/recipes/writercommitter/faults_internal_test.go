package main

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// writeAndCommit runs a writer and a committer on one client, so that a kill hits both.
func (m manual) writeAndCommit(ctx context.Context, nc *netclient.Client) error {
	committer, err := txnsession.NewCommitter(nc)
	if err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { runCommitter(ctx, committer, m.db) })
	return runWriter(ctx, nc, committer, m.db, "writer")
}

func TestWriterAndCommitterCommitEachBatchOnce(t *testing.T) {
	kill := func(key kmsg.Key, action txntest.Action) func(manual) {
		return func(m manual) { m.KillAt(m.Cut(key, action), m.writeAndCommit) }
	}
	down := func(key kmsg.Key, d time.Duration) func(manual) {
		return func(m manual) { outage.Brokers(m.T, m.Cluster, key, d) }
	}
	downPastTimeout := func(m manual) {
		outage.Brokers(m.T, m.Cluster, kmsg.EndTxn, 20*time.Second)
		time.AfterFunc(10*time.Second, func() { m.Cluster.Advance(11 * time.Minute) })
	}
	for name, disturb := range map[string]func(manual){
		"killed before save":       kill(kmsg.Produce, txntest.CutAfter),
		"killed before the commit": kill(kmsg.EndTxn, txntest.CutBefore),
		"killed before finish":     kill(kmsg.EndTxn, txntest.CutAfter),
		"outage at the start":      down(kmsg.InitProducerID, outage.PastTimeouts),
		"outage in Prepare":        down(kmsg.Produce, outage.PastRetries),
		"outage in the commit":     down(kmsg.EndTxn, outage.PastTimeouts),
		"outage past the timeout":  downPastTimeout,
		"save loses its response":  manual.loseSaveResponses,
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				m := newManual(t, e)
				batches := []string{"a", "b", "c", "d", "e", "f"} // more than the pool has sessions
				for _, lines := range batches {
					insert(t, m.db, "writer", lines)
				}
				disturb(m)
				require.NoError(t, m.writeAndCommit(e.Within(outage.PastRetries+time.Minute), e.Client))
				e.RequireCommitted("bills", batches...)
				pending, err := m.db.pending(t.Context())
				require.NoError(t, err)
				require.Empty(t, pending)
			})
		})
	}
}
