package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// writeAndCommit runs a writer and a committer on one client, so that a kill hits both.
func (m manual) writeAndCommit(ctx context.Context, nc *netclient.Client) error {
	committed := make(chan error)
	go func() { committed <- runCommitter(ctx, nc, m.db, "committer") }()
	return errors.Join(runWriter(ctx, nc, m.db, "writer"), <-committed)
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
	afterTimeout := func(disturb func(manual)) func(manual) { // the first requests are then those of a Redo
		return func(m manual) {
			m.exec(`UPDATE batches SET writer = 'later' WHERE id > 4`)
			require.NoError(m.T, m.runWriter("writer"))
			m.timeOut()
			require.NoError(m.T, m.commit())
			disturb(m)
			m.exec(`UPDATE batches SET writer = 'writer'`)
		}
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

		"killed before replace":              afterTimeout(kill(kmsg.Produce, txntest.CutAfter)),
		"killed before the commit of a copy": afterTimeout(kill(kmsg.EndTxn, txntest.CutBefore)),
		"killed after the commit of a copy":  afterTimeout(kill(kmsg.EndTxn, txntest.CutAfter)),
		"outage in Redo":                     afterTimeout(down(kmsg.Fetch, outage.PastRetries)),
		"copies time out":                    afterTimeout(downPastTimeout),
		"replace loses its response":         afterTimeout(manual.loseSaveResponses),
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
				require.Empty(t, m.batches("NOT done"))
			})
		})
	}
}
