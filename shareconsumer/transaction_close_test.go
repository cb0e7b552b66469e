package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// closed is a consumer that is closed while a transaction has three of its nine records:
// two others are accepted, and the rest is held. next is another member.
func (k *kit) closed() (s *txnsession.Session, staged []*shareconsumer.Record, next *shareconsumer.Consumer) {
	k.Helper()
	c, s, recs := k.begun(9)
	k.stage(c, s, recs[:3]...)
	c.MarkAcks(kgo.AckAccept, recs[3:5]...)
	require.NoError(k, c.Close(k.Ctx()))
	next = k.consumer()
	rest := k.poll(next, 4)
	require.Equal(k, values(recs[5:]), values(rest), "the rest is released immediately")
	next.MarkAcks(kgo.AckAccept, rest...)
	require.NoError(k, c.Close(k.Ctx()), "once more")
	return s, recs[:3], next
}

// The consumer is closed while a transaction has its records. Close leaves those records
// to the transaction, which can be committed.
func TestCommitAfterClose(t *testing.T) {
	modes(t, func(k *kit) {
		s, _, c := k.closed()
		resume := k.emb.StallMarkers() // as with Kafka, which responds before they are written
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
		resume()
		k.nothing(c, 300*time.Millisecond)
	})
}

// The consumer is closed while a transaction has its records. After an abort they go to
// another member.
func TestAbortAfterClose(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*kit, *txnsession.Session) error{
		"abort": func(k *kit, s *txnsession.Session) error { return s.Abort(k.Ctx()) },
		"close": func(k *kit, s *txnsession.Session) error { return s.Close(k.Ctx()) },
	} {
		t.Run(name, func(t *testing.T) {
			modes(t, func(k *kit) {
				k.config("share.record.lock.duration.ms", "60000") // longer than the test
				s, staged, c := k.closed()
				require.NoError(k, end(k, s))
				require.Equal(k, values(staged), values(k.poll(c, 3)))
			})
		})
	}
}

// The consumer is closed right after a commit, when the broker does not have the marker
// yet. The broker must not give the records to another member.
func TestCloseAfterCommit(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, _ := k.staged(3)
		resume := k.emb.StallMarkers()
		require.NoError(k, s.Commit(k.Ctx()))
		require.NoError(k, c.Close(k.Ctx()))
		next := k.consumer()
		k.nothing(next, 300*time.Millisecond)
		resume()
		k.nothing(next, 300*time.Millisecond)
	})
}

// The consumer has no partitions any more right after a commit. It keeps its share
// session until the broker has the marker.
func TestUnsubscribeAfterCommit(t *testing.T) {
	// The consumer waits 5 s for a marker. The next member must have all partitions before that.
	quick := kfake.BrokerConfigs(map[string]string{"group.share.heartbeat.interval.ms": "200"})
	eachMode(t, func(k *kit, _ txntest.LockMode) {
		c, s, _ := k.staged(3)
		resume := k.emb.StallMarkers()
		require.NoError(k, s.Commit(k.Ctx()))
		c.Subscribe()
		next := k.consumer()
		k.nothing(next, time.Second)
		resume()
		k.nothing(next, 300*time.Millisecond)
	}, txntest.KfakeOpts(quick))
}

// Close is interrupted while a transaction has records. The transaction can still be
// committed.
func TestCommitAfterInterruptedClose(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, _ := k.staged(3)
		held := k.inject(kmsg.ShareGroupHeartbeat, faultnet.DelayRequest, faultnet.Forever, 0) // also the one that leaves
		require.ErrorIs(k, c.Close(k.Within(100*time.Millisecond)), context.DeadlineExceeded)
		held.Remove()
		held.Release()
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(k.consumer(), 300*time.Millisecond)
	})
}

// After Close, the connections stay until the transaction has ended.
func TestConnectionsAfterClose(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(3)
		open := k.Net.Conns()
		k.stage(c, s, recs...)
		require.NoError(k, c.Close(k.Ctx()))
		require.GreaterOrEqual(k, k.Net.Conns(), open)
		require.NoError(k, s.Abort(k.Ctx()))
		require.Eventually(k, func() bool { return k.Net.Conns() < open }, 10*time.Second, 5*time.Millisecond, "the consumer's are closed")
	})
}
