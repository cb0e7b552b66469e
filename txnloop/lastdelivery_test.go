package txnloop_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

const shortLock = 3 * time.Second

// stalledMember has the first of two deliveries of three records, and lets their locks expire.
type stalledMember struct {
	k    *kit
	c    *shareconsumer.Consumer
	recs []*shareconsumer.Record
}

func (k *kit) stalledMember() *stalledMember {
	k.Helper()
	k.config(map[string]string{"share.delivery.count.limit": "2", "share.record.lock.duration.ms": "3000"})
	k.produce(3)
	c, err := shareconsumer.New(k.nc, k.group, shareconsumer.Topics(k.in), shareconsumer.ClaimLog(k.claimLog()))
	require.NoError(k, err)
	k.Cleanup(func() { _ = c.Close(context.Background()) })
	b, err := c.Poll(k.Context(), 3)
	require.NoError(k, err)
	require.Len(k, b.Records, 3)
	return &stalledMember{k, c, b.Records}
}

// commit commits the output of record n.
func (m *stalledMember) commit(n int) error {
	k, ctx := m.k, m.k.Context()
	k.Helper()
	p, err := producer.NewTransactional(k.nc, "stalled")
	require.NoError(k, err)
	defer p.Close(ctx)
	s := p.TransactionSession()
	require.NoError(k, s.Initialize(ctx))
	require.NoError(k, s.Begin(ctx))
	require.NoError(k, m.c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(m.recs[n])...))
	p.Produce(ctx, &kgo.Record{Topic: k.out, Value: m.recs[n].Value}, nil)
	return s.Commit(ctx)
}

// inLastDelivery runs a loop whose handler always fails, until it has been given all records.
func (k *kit) inLastDelivery() *process {
	var log callLog
	p := k.run(log.wrap(retriable(k.failing(func(int) bool { return true }))), txnloop.DeadLetters(k.letters))
	k.eventually("the last record has failed", func() bool { return slices.Contains(log.all(), k.sent-1) })
	return p
}

func (p *process) breakConnections() {
	p.net.DownAll()
	p.net.UpAll()
}

func (p *process) recordsFailed(op string) (n int) {
	for _, f := range p.failed(op) {
		n += f.Records
	}
	return n
}

func TestStalledMemberCannotCommitADeadLetteredRecord(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		stalled := k.stalledMember()
		k.inLastDelivery().breakConnections()
		k.finished(0, 1, 2)
		require.ErrorIs(k, stalled.commit(1), shareconsumer.ErrDuplicate)
		k.finished(0, 1, 2)
	})
}

func TestRecordThatAStalledMemberHasCommittedGetsNoDeadLetter(t *testing.T) {
	for name, end := range map[string]func(*process){
		"lost lock": (*process).breakConnections,
		"stop":      func(p *process) { require.NoError(p.k, p.stop()) },
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				stalled, p := k.stalledMember(), k.inLastDelivery()
				require.NoError(k, stalled.commit(1))
				end(p)
				k.finished(0, 2)
				require.NoError(k, p.stop())
				require.Equal(k, 2, p.recordsFailed("last delivery"))
			})
		})
	}
}

func TestStalledMemberOvertakesTheDeadLetters(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		stalled, p := k.stalledMember(), k.inLastDelivery()
		letters := p.inject(kmsg.Produce, faultnet.DelayRequest, 1, 0)
		p.breakConnections()
		require.NoError(k, letters.WaitHits(k.Context(), 1))
		require.NoError(k, stalled.commit(1))
		letters.Release()
		k.finished(0, 2)
		require.NoError(k, p.stop())
		require.Equal(k, 2, p.recordsFailed("last delivery"))
	})
}

// The loop is busy, so a checkpoint passes the archived records before it can dead-letter them.
func TestCheckpointDoesNotPreventTheDeadLettersOfLastDeliveries(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		stalled := k.stalledMember()
		called, proceed := make(chan struct{}, 1), make(chan struct{})
		p := k.run(func(_ context.Context, _ *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 2 {
				called <- struct{}{}
				<-proceed
			}
			return txnloop.Retriable(errBad)
		}, txnloop.DeadLetters(k.letters))
		<-called
		p.breakConnections()
		k.pass(shortLock)
		require.NoError(k, stalled.commit(1))
		k.pass(time.Second)
		stalled.trim()
		k.pass(time.Second)
		close(proceed)
		k.finished(0, 2)
		require.NoError(k, p.stop())
		require.Equal(k, 2, p.recordsFailed("last delivery"))
	})
}

// While the loop cannot read the claim log, another member trims it. The checkpoint still shows which of the
// archived records is committed.
func TestLastDeliveriesAreDeadLetteredOnceDespiteAMissedTrim(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		stalled, p := k.stalledMember(), k.inLastDelivery()
		p.net.DownAll()
		k.pass(shortLock)
		require.NoError(k, stalled.commit(1))
		stalled.trim()
		p.net.UpAll()
		require.ErrorContains(k, p.awaitFailure("last delivery").Err, "offsets 0-2 of partition 0")
		require.NoError(k, p.stop())
		require.Equal(k, []int{1}, k.read(k.out))
		require.Equal(k, []int{0, 2}, k.read(k.letters))
	})
}

// trim leaves the group, which writes a checkpoint, and deletes the claim log up to it.
func (m *stalledMember) trim() {
	k := m.k
	k.Helper()
	require.NoError(k, m.c.Close(k.Context()))
	ends, err := k.admin.ListEndOffsets(k.Context(), k.claimLog())
	require.NoError(k, err)
	end, _ := ends.Lookup(k.claimLog(), 0)
	below := ends.Offsets()
	below.Delete(k.claimLog(), 0)
	below.AddOffset(k.claimLog(), 0, end.Offset-1, -1)
	deleted, err := k.admin.DeleteRecords(k.Context(), below)
	require.NoError(k, err)
	require.NoError(k, deleted.Error())
}

// The loop takes 500 records during an outage. Those from the other brokers wait in the consumer.
func TestPrefetchedLastDeliveriesOutliveTheirLocks(t *testing.T) {
	spread := func(s setup) setup {
		s.cluster = append(slices.Clone(s.cluster), txntest.NumBrokers(3))
		return s
	}
	on(t, []setup{spread(withClaims), spread(withKIP1289)}, 3, func(k *kit) {
		k.config(map[string]string{"share.delivery.count.limit": "2", "share.record.lock.duration.ms": "3000"})
		for i := range int32(3) {
			require.NoError(k, k.embedded.MoveLeader(k.in, i, i))
		}
		k.produce(1500)
		var isUp atomic.Bool
		p := k.run(retriable(k.failing(func(int) bool { return !isUp.Load() })), txnloop.DeadLetters(k.letters))
		for range 2 {
			k.pass(3 * shortLock)
			p.breakConnections()
		}
		k.pass(3 * shortLock)
		isUp.Store(true)
		p.awaitRecords(k.sent)
		require.NoError(k, p.stop())
		require.NotEmpty(k, k.read(k.letters))
		k.finished(k.read(k.letters)...)
	})
}

// pollAndMark gives the group's next order one delivery, in a member that writes no claim.
func pollAndMark(e *bubble.Env, status kgo.AckStatus) {
	consumer, err := shareconsumer.New(e.Client, "shared-billing", shareconsumer.Topics("orders"))
	require.NoError(e.T, err)
	batch, err := consumer.Poll(e.Within(time.Minute), 1)
	require.NoError(e.T, err)
	batch.Records[0].Ack(status)
	require.NoError(e.T, consumer.Close(e.T.Context()))
}

// shareconsumer's TestBrokerDeadLettersARecordThatAClaimHasCommitted has the same crash with the broker's
// dead letters.
func TestFinderSparesARecordThatWasCommittedInItsLastDelivery(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write("tea")
		require.NoError(t, billShared(e.Within(20*time.Second), e.Client, txnloop.Each(billInLoop)))
		e.Write("cake")
		for range 4 { // of five deliveries
			pollAndMark(e, kgo.AckRelease)
		}
		e.KillAt(e.Cut(kmsg.EndTxn, txntest.CutAfter), func(ctx context.Context, nc *netclient.Client) error {
			_ = billShared(ctx, nc, txnloop.Each(billInLoop)) // a killed process reports nothing
			return nil
		})
		e.Write("pie")
		pollAndMark(e, kgo.AckReject) // the group passes it without a claim, and does not deliver the cake again

		require.NoError(t, billShared(e.Within(time.Minute), e.Client, txnloop.Each(billInLoop)))
		e.RequireCommitted("bills", "tea", "cake")
		e.RequireCommitted("bad-orders", "pie")
	})
}
