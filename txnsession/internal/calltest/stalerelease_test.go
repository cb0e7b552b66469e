package calltest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// A worker aborts, and then releases its order. In between, Poll has returned that order for another worker.
func TestReleaseAfterAbortSparesNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &shareGroup{mechanism: locksHeld, partitions: 1, orders: 1}
		g.scene = newScene(t, newDice(1, newCoverage()), txntest.NumBrokers(1), txntest.SeedTopics(1, ordersTopic), txntest.KIP1289(txntest.LocksHeld))
		p := g.newProcess("member")
		require.NoError(t, shareconsumer.SetGroupConfig(p.ctx(), p.client, groupName, map[string]string{"share.auto.offset.reset": "earliest"}))
		g.placeOrders()
		consumer, err := shareconsumer.New(p.client, groupName, shareconsumer.Topics(ordersTopic))
		require.NoError(t, err)
		p.closers = append(p.closers, consumer.Close)
		s := p.newSession(writerID)
		require.NoError(t, s.Initialize(p.ctx()))

		first, err := consumer.Poll(p.within(time.Minute), 1)
		require.NoError(t, err)
		require.NoError(t, s.Begin(p.ctx()))
		require.NoError(t, consumer.AcknowledgeTransactionally(p.ctx(), s, shareconsumer.Accept(first.Records...)...))
		require.NoError(t, s.Abort(p.ctx()))
		second, err := consumer.Poll(p.ctx(), 1)
		require.NoError(t, err)
		require.Len(t, second.Records, 1)
		consumer.MarkAcks(kgo.AckRelease, first.Records...)

		require.NoError(t, s.Begin(p.ctx()))
		require.NoError(t, consumer.AcknowledgeTransactionally(p.ctx(), s, shareconsumer.Accept(second.Records...)...))
		require.NoError(t, s.Commit(p.ctx()))
	})
}
