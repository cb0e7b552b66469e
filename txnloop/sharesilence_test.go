package txnloop_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// heldReportLimit is how soon a share group's loop must report an open transaction in its input.
const heldReportLimit = 75 * time.Second

func (k *kit) upstream() *kgo.Client {
	return k.kgo(kgo.TransactionalID("upstream"), kgo.TransactionTimeout(10*time.Minute))
}

// leaveOpen writes a record to partition 0 in a transaction, which the caller may end.
func (k *kit) leaveOpen() *kgo.Client {
	k.Helper()
	upstream := k.upstream()
	require.NoError(k, upstream.BeginTransaction())
	require.NoError(k, upstream.ProduceSync(k.Context(), &kgo.Record{Topic: k.in}).FirstErr())
	return upstream
}

func ignore(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil }

func TestShareGroupReportsAnOpenTransactionUntilItEnds(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 2, func(k *kit) {
		p := k.run(ignore)
		k.produce(2)
		p.awaitRecords(2)
		upstream := k.leaveOpen()
		for range heldReportLimit / time.Second { // the other partition stays busy
			require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Partition: 1}).FirstErr())
			k.pass(time.Second)
		}
		for range 20 {
			st := p.Status()
			require.True(k, st.Ready)
			require.ErrorContains(k, st.Err, `partition 0 of topic "in": a producer's open transaction at offset 1`)
			k.pass(2 * time.Second)
		}
		require.NoError(k, upstream.EndTransaction(k.Context(), kgo.TryAbort)) // no record follows
		k.pass(10 * time.Second)
		require.NoError(k, p.Status().Err)
	})
}

func TestShareGroupReportsAnOpenTransactionWithoutTheACLForItsSettings(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		p := k.run(ignore)
		p.awaitPartitions(1)
		denied := p.inject(kmsg.DescribeConfigs, faultnet.Answer, faultnet.Forever, kerr.GroupAuthorizationFailed.Code)
		k.leaveOpen()
		k.pass(heldReportLimit)
		require.ErrorContains(k, p.Status().Err, "open transaction")
		require.Positive(k, denied.Hits())
	})
}

func TestShareGroupIgnoresTransactionsThatEndInTime(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		upstream := k.upstream()
		p := k.run(ignore)
		for range 8 { // aborted, so the partition stays silent
			require.NoError(k, upstream.BeginTransaction())
			k.produceBy(upstream, 2)
			k.pass(25 * time.Second)
			require.NoError(k, upstream.EndTransaction(k.Context(), kgo.TryAbort))
		}
		require.Empty(k, p.failed("poll"))
	})
}

func TestShareGroupThatReadsUncommittedIgnoresAnOpenTransaction(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.config(map[string]string{"share.isolation.level": "read_uncommitted"})
		p := k.run(ignore)
		k.leaveOpen()
		p.awaitRecords(1)
		k.pass(2 * heldReportLimit)
		require.Empty(k, p.failed("poll"))
	})
}

func TestShareGroupIgnoresAnOpenTransactionBehindItsBacklog(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produce(100)
		k.leaveOpen()
		p := k.run(k.taking(10*time.Second), txnloop.MaxRecords(1))
		k.pass(2 * heldReportLimit)
		p.Pause()
		k.pass(2 * heldReportLimit)
		require.Empty(k, p.failed("poll"))
	})
}

func TestHealthyShareGroupRarelyListsOffsets(t *testing.T) {
	on(t, []setup{withKIP1289}, 2, func(k *kit) {
		p := k.run(ignore)
		k.produce(2)
		p.awaitRecords(2)
		during := func(each func()) (lists, fetches int) {
			lists = -p.net.Requests(int16(kmsg.ListOffsets))
			fetches = -p.net.Requests(int16(kmsg.ShareFetch))
			for range 160 {
				each()
				k.pass(time.Second)
			}
			synctest.Wait() // a fetch is due at this very instant
			return lists + p.net.Requests(int16(kmsg.ListOffsets)), fetches + p.net.Requests(int16(kmsg.ShareFetch))
		}
		lists, _ := during(func() { k.produce(2) })
		require.Zero(k, lists, "while all partitions have records")
		lists, fetches := during(func() {})
		require.Positive(k, lists)
		require.LessOrEqual(k, lists, fetches/20, "while idle, for open transactions and for full windows")
		require.Empty(k, p.failed("poll"))
	})
}
