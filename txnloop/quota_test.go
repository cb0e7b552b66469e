package txnloop_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// producePadded writes the next n numbers as records of 1 kB, in batches of 16 kB.
func (k *kit) producePadded(n int) {
	k.Helper()
	cl := k.kgo(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(16<<10))
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Partition: int32(k.sent % k.partitions), Key: make([]byte, 1000), Value: fmt.Append(nil, k.sent)}
		k.sent++
	}
	require.NoError(k, cl.ProduceSync(k.Context(), recs...).FirstErr())
}

// finishUnderQuota runs a loop on a backlog that exceeds its quota, and requires an output for each record.
func (k *kit) finishUnderQuota(rate, members int, lock string) *process {
	k.Helper()
	k.config(map[string]string{"share.record.lock.duration.ms": lock})
	k.producePadded(rate / 25) // 40 seconds' worth
	k.embedded.SetFetchQuota("limited", rate)
	p := k.process()
	p.nc = k.client(kgo.ClientID("limited"), kgo.WithLogger(&p.log))
	p.run(k.source(), k.mirror, txnloop.Members(members), txnloop.DeadLetters(k.letters))
	for began := time.Now(); p.Stats().Records < int64(k.sent); k.pass(time.Second) {
		require.Less(k, time.Since(began), 10*time.Minute, "records are missing")
	}
	k.finished()
	require.NotEmpty(k, p.said("exceeded the client's quota"))
	return p
}

func TestFetchQuotaDropsNoRecords(t *testing.T) {
	for name, tt := range map[string]struct {
		rate, members int
		lock          string
	}{
		"short locks":                    {60_000, 1, "1000"},
		"default locks":                  {60_000, 1, "30000"},
		"members share the quota":        {60_000, 4, "1000"},
		"one fetch is more than a quota": {30_000, 1, "1000"},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 2, func(k *kit) {
				p := k.finishUnderQuota(tt.rate, tt.members, tt.lock)
				require.Empty(k, p.said("loop failure"))
			})
		})
	}
}

// If each member were throttled in turn, the oldest records would use up their deliveries.
// So many members also delay their reads of the claim log, and the loop may report a slow commit.
func TestFetchQuotaDropsNoRecordsWithMoreMembersThanDeliveries(t *testing.T) {
	for _, lock := range []string{"1000", "15000"} {
		t.Run(lock, func(t *testing.T) {
			on(t, []setup{withClaims}, 2, func(k *kit) {
				p := k.finishUnderQuota(60_000, 32, lock)
				require.Zero(k, p.Stats().DeadLetters)
			})
		})
	}
}

// Three members share a partition that gets one transaction of ten orders per second.
// The member that searches does not fetch the markers that the others have seen, and so reads no order twice.
func TestSearchForDroppedRecordsFitsAQuotaNearTheInputRate(t *testing.T) {
	t.Parallel()
	const seconds, orders, size = 90, 10, 2000
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.SetUpShareGroup("shared-billing")
		e.Cluster.SetFetchQuota("biller", orders*size*15/10)
		nc, err := e.Cluster.NewClient(kgo.ClientID("biller"))
		require.NoError(t, err)
		defer nc.Close()
		loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}),
			func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil },
			txnloop.Members(3), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		running.Go(func() { assert.NoError(t, loop.Run(ctx)) })

		upstream := e.Initialized("upstream")
		for range seconds {
			p := e.Begin(upstream)
			for range orders {
				value := make([]byte, size)
				_, _ = rand.Read(value) // never fails
				p.Produce(ctx, &kgo.Record{Value: value}, nil)
			}
			require.NoError(t, upstream.Commit(ctx))
			time.Sleep(time.Second) // the bubble's clock
		}
		behind := seconds*orders - loop.Stats().Records
		require.LessOrEqual(t, behind, int64(orders))
	}, txntest.NumBrokers(1)) // each broker enforces the quota separately
}
