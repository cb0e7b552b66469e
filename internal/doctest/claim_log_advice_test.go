package doctest_test

// These tests run the advice about claim logs and dropped records, each beside the mistake that it prevents.

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func billInLoop(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
	return nil
}

// leaveCakeUnacknowledged bills tea and cake. The worker is killed before it acknowledges the cake.
func (e *env) leaveCakeUnacknowledged() {
	e.write("tea")
	require.NoError(e.t, shareWorker(e.timeout(30*time.Second), e.nc))
	e.write("cake")
	e.killAt(e.cut(kmsg.EndTxn, txntest.CutAfter), shareWorker)
	e.requireCommitted("bills", "tea", "cake")
}

func (e *env) bumpGeneration() {
	_, err := shareconsumer.BumpGeneration(e.t.Context(), e.nc, "ktxn-claims", "shared-billing")
	require.NoError(e.t, err)
}

func TestWaitForALeaderNeedsNoNewGeneration(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.leaveCakeUnacknowledged()
		restore, err := e.cluster.TakeOffline("orders", 0)
		require.NoError(t, err)
		nc, err := e.cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		consumer, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(t, err)
		_, err = consumer.Poll(e.timeout(time.Minute), 1)
		require.ErrorContains(t, err, "waiting for the share group's start offset")
		require.NoError(t, consumer.Close(t.Context()))
		if !isFollowed {
			e.bumpGeneration()
		}

		restore()
		require.NoError(t, shareWorker(e.timeout(time.Minute), nc))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea", "cake"}, []string{"tea", "cake", "cake"})...)
	})
}

func TestMissingStartOffsetsNeedAnotherPollAndNoNewGeneration(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.leaveCakeUnacknowledged()
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.cluster.Opts())))
		defer network.Close()
		outage := network.Inject(faultnet.Fault{ // brokers respond like this while the share coordinator is away
			Key: int16(kmsg.DescribeShareGroupOffsets), Node: faultnet.Any, Action: faultnet.Rewrite, Times: faultnet.Forever,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				partition := &resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions[0]
				partition.StartOffset, partition.Lag = -1, -1
			},
		})
		nc, err := e.cluster.NewClient(kgo.Dialer(network.Dial))
		require.NoError(t, err)
		defer nc.Close()
		consumer, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(t, err)
		defer consumer.Close(t.Context())
		_, err = consumer.Poll(e.timeout(time.Minute), 1)
		require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig)
		if !isFollowed {
			e.bumpGeneration()
		}

		outage.Remove()
		batch, err := consumer.Poll(e.timeout(time.Minute), 1)
		require.NoError(t, err)
		require.Len(t, batch.Skipped, ifFollowed(isFollowed, 1, 0))
		require.Len(t, batch.Records, ifFollowed(isFollowed, 0, 1), "the cake, which has a bill")
	})
}

func TestPreparedClaimMustEndBeforeANewGeneration(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		require.NoError(t, setUpGroup(t.Context(), e.nc, "shared-billing"))
		e.write("tea")
		txn, err := e.claimOrder("writer").Prepare(t.Context())
		require.NoError(t, err)
		e.cluster.LoseShareState("shared-billing") // the writer loses its lock, as at a kill
		if isFollowed {
			require.NoError(t, resume(t.Context(), e.nc, txn))
			require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc)) // reaches a lag of zero
		}
		e.bumpGeneration()
		require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc))
		require.NoError(t, resume(t.Context(), e.nc, txn))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}

// pollAndMark gives the group's next order one delivery, in a member that writes no claim.
func (e *env) pollAndMark(status kgo.AckStatus) {
	consumer, err := shareconsumer.New(e.nc, "shared-billing", shareconsumer.Topics("orders"))
	require.NoError(e.t, err)
	batch, err := consumer.Poll(e.timeout(time.Minute), 1)
	require.NoError(e.t, err)
	batch.Records[0].Ack(status)
	require.NoError(e.t, consumer.Close(e.t.Context()))
}

// TestBrokerDeadLettersARecordThatAClaimHasCommitted has the same crash with the broker's dead letters.
func TestDeadLetterDroppedSparesARecordThatWasCommittedInItsLastDelivery(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		require.NoError(t, billShared(e.timeout(20*time.Second), e.nc, txnloop.Each(billInLoop)))
		e.write("cake")
		for range 4 { // of five deliveries
			e.pollAndMark(kgo.AckRelease)
		}
		e.killAt(e.cut(kmsg.EndTxn, txntest.CutAfter), func(ctx context.Context, nc *netclient.Client) error {
			_ = billShared(ctx, nc, txnloop.Each(billInLoop)) // a killed process reports nothing
			return nil
		})
		e.write("pie")
		e.pollAndMark(kgo.AckReject) // the group passes it without a claim, and does not deliver the cake again

		require.NoError(t, billShared(e.timeout(time.Minute), e.nc, txnloop.Each(billInLoop)))
		e.requireCommitted("bills", "tea", "cake")
		e.requireCommitted("bad-orders", "pie")
	})
}

func TestDroppedOrderIsDeadLetteredOnlyIfHandWrittenWorkersHaveStopped(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		runLoop := func() { require.NoError(t, billShared(e.timeout(30*time.Second), e.nc, txnloop.Each(billInLoop))) }
		e.write("tea")
		require.NoError(t, shareWorker(e.timeout(30*time.Second), e.nc))
		runLoop()
		e.write("cake")
		e.pollAndMark(kgo.AckReject) // the group passes it without a claim
		e.write("pie")
		if !isFollowed {
			require.NoError(t, shareWorker(e.timeout(30*time.Second), e.nc))
		}
		runLoop()
		e.requireCommitted("bills", "tea", "pie")
		e.requireCommitted("bad-orders", ifFollowed(isFollowed, []string{"cake"}, nil)...)
	})
}

// TestRestartsTakeAPostponedShareRecordToItsDeliveryLimit shows what restarts do instead.
func TestPostponedShareRecordIsProcessedIfItsLoopKeepsRunning(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("later")
		due := time.Now().Add(3 * time.Minute) // six locks
		require.NoError(t, billShared(e.timeout(4*time.Minute), e.nc, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if wait := time.Until(due); wait > 0 {
				return txnloop.Postpone(wait)
			}
			return billInLoop(ctx, tx, r)
		})))
		e.requireCommitted("bills", "later")
		e.requireCommitted("bad-orders")
	})
}

// Three members share a partition that gets one transaction of ten orders per second.
func TestSearchForDroppedRecordsNeedsAQuotaOfThreeTimesTheInput(t *testing.T) {
	const seconds, orders, size = 90, 10, 2000
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		require.NoError(t, setUpGroup(t.Context(), e.nc, "shared-billing"))
		e.cluster.SetFetchQuota("biller", orders*size*ifFollowed(isFollowed, 30, 15)/10)
		nc, err := e.cluster.NewClient(kgo.ClientID("biller"))
		require.NoError(t, err)
		defer nc.Close()
		loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}),
			func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil },
			txnloop.Members(3), txnloop.DeadLetters("bad-orders"), txnloop.DeadLetterDropped())
		require.NoError(t, err)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		running.Go(func() { assert.NoError(t, loop.Run(ctx)) })

		upstream := e.initialized("upstream")
		for range seconds {
			p := e.begin(upstream)
			for range orders {
				value := make([]byte, size)
				_, _ = rand.Read(value) // never fails
				p.Produce(ctx, &kgo.Record{Value: value}, nil)
			}
			require.NoError(t, upstream.Commit(ctx))
			time.Sleep(time.Second) // the bubble's clock
		}
		behind := seconds*orders - loop.Stats().Records
		require.Equal(t, isFollowed, behind <= orders, "the group is %d orders behind", behind)
	}, txntest.NumBrokers(1)) // each broker enforces the quota separately
}

func TestPollAfterADuplicateReturnsTheRemainingRecords(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		ctx := e.timeout(time.Minute)
		require.NoError(t, setUpGroup(ctx, e.nc, "shared-billing"))
		e.write("tea", "cake")
		newMember := func() *shareconsumer.Consumer {
			consumer, err := shareconsumer.New(e.nc, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
			require.NoError(t, err)
			t.Cleanup(func() { _ = consumer.Close(ctx) }) // may report a lost lock
			return consumer
		}
		billNext := func(consumer *shareconsumer.Consumer, session *txnsession.Session, n int) error {
			batch, err := consumer.Poll(ctx, n)
			for err == nil && len(batch.Records) == 0 { // it has only skipped records
				batch, err = consumer.Poll(ctx, n)
			}
			require.NoError(t, err)
			bills := e.begin(session)
			if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...); err != nil {
				return err
			}
			for _, order := range batch.Records {
				bills.Produce(ctx, &kgo.Record{Topic: "bills", Value: order.Value}, nil)
			}
			return nil
		}
		slow, slowSession := newMember(), e.initialized("slow")
		require.NoError(t, billNext(slow, slowSession, 2))
		e.cluster.LoseShareState("shared-billing")
		quick, quickSession := newMember(), e.initialized("quick")
		require.NoError(t, billNext(quick, quickSession, 1))
		require.NoError(t, quickSession.Commit(ctx))
		require.NoError(t, quick.Close(ctx))

		require.ErrorIs(t, slowSession.Commit(ctx), shareconsumer.ErrDuplicate)
		require.NoError(t, slowSession.Abort(ctx))
		// Poll returns the cake with its old lock, and starts a fetch that can replace that lock at any moment.
		if err := billNext(slow, slowSession, 2); err != nil {
			require.ErrorIs(t, err, shareconsumer.ErrNotHeld)
			require.NoError(t, slowSession.Abort(ctx))
			require.NoError(t, billNext(slow, slowSession, 2))
		}
		require.NoError(t, slowSession.Commit(ctx))
		e.requireCommitted("bills", "tea", "cake")
	})
}
