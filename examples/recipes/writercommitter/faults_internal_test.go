package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

func (m manual) writerService(ctx context.Context, nc *netclient.Client) error {
	return runWriter(ctx, nc, m.db, "writer")
}

func (m manual) committerService(ctx context.Context, nc *netclient.Client) error {
	return runCommitter(ctx, nc, m.db, "committer")
}

// lateWriterService starts when the committer is idle or stuck.
func (m manual) lateWriterService(ctx context.Context, nc *netclient.Client) error {
	synctest.Wait()
	return m.writerService(ctx, nc)
}

// together runs a writer and a committer on one client, so that a kill hits both.
func together(writer, committer bubble.Service) bubble.Service {
	return func(ctx context.Context, nc *netclient.Client) error {
		committed := make(chan error)
		go func() { committed <- committer(ctx, nc) }()
		return errors.Join(writer(ctx, nc), <-committed)
	}
}

// killable takes the context's own error for a shutdown, as main does. A process returns it if it is killed while it
// starts, such as when it is stuck in the commit of a transaction that the other process has just saved.
func killable(run bubble.Service) bubble.Service {
	return func(ctx context.Context, nc *netclient.Client) error {
		err := run(ctx, nc)
		if errors.Is(err, ctx.Err()) {
			return nil
		}
		return err
	}
}

func TestWriterAndCommitterCommitEachBatchOnce(t *testing.T) {
	kill := func(key kmsg.Key, action txntest.Action) func(manual) {
		return func(m manual) {
			m.KillAt(m.Cut(key, action), together(killable(m.writerService), killable(m.committerService)))
		}
	}
	killLateWriter := func(m manual) {
		m.KillAt(m.Cut(kmsg.EndTxn, txntest.CutAfter), together(killable(m.lateWriterService), m.committerService))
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
		"killed while the writer starts":     afterTimeout(killLateWriter),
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
				writeAndCommit := together(m.writerService, m.committerService)
				require.NoError(t, writeAndCommit(e.Within(outage.PastRetries+time.Minute), e.Client))
				e.RequireCommitted("bills", batches...)
				require.Empty(t, m.batches("NOT done"))
			})
		})
	}
}
