package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// deliver delivers n records to a member that then leaves. It returns how many were redeliveries.
func (k *kit) deliver(n int) (redelivered int) {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.group, shareconsumer.Topics(k.in))
	require.NoError(k, err)
	ctx, cancel := context.WithTimeout(k.Context(), time.Minute)
	defer cancel()
	defer c.Close(ctx)
	for n > 0 {
		b, err := c.Poll(ctx, n)
		require.NoError(k, err)
		for _, r := range b.Records {
			if n--; r.DeliveryCount() > 1 {
				redelivered++
			}
		}
	}
	return redelivered
}

func TestHandlerSeesEachRecordsDeliveryCount(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(2)
		k.deliver(2)
		k.deliver(2)
		k.produce(2)
		var counts [4]atomic.Int32
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			for _, r := range recs {
				counts[r.Offset].Store(tx.DeliveryCount(r))
			}
			assert.Zero(k, tx.DeliveryCount(nil))
			assert.Zero(k, tx.DeliveryCount(&kgo.Record{Topic: "other"}))
			return k.mirror(ctx, tx, recs)
		}, concurrency)
		k.finished()
		require.Equal(k, []int32{3, 3, 1, 1}, []int32{counts[0].Load(), counts[1].Load(), counts[2].Load(), counts[3].Load()})
	})
}

func TestSlowHandlerLocksFewRecords(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(400)
		p := k.run(oneByOne(k.taking(time.Second)), concurrency)
		k.pass(25 * time.Second)
		require.NoError(k, p.stop())
		require.LessOrEqual(k, k.deliver(100), 24)
	})
}

func TestRestartsSpareRecordsNearTheDeliveryLimit(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(30)
		for range 4 {
			k.deliver(30)
		}
		for range 3 {
			p := k.run(oneByOne(k.taking(time.Second)), concurrency, txnloop.DeadLetters(k.letters))
			p.awaitRecords(2)
			k.pass(300 * time.Millisecond)
			require.NoError(k, p.stop())
		}
		k.run(k.mirror)
		k.finished()
	})
}

// The last delivery of record 0 arrives from a slow broker during the call of record 1, which lasts until the loop is
// stopping. A concurrent loop has polled record 0 by then. For a serial one, it still waits in the consumer.
func TestStoppingLoopTriesALastDelivery(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims.onThreeBrokers()}, 2, func(k *kit, concurrency txnloop.Opt) {
		k.config(map[string]string{"share.delivery.count.limit": "2"})
		for i := range int32(2) {
			require.NoError(k, k.embedded.MoveLeader(k.in, i, i))
		}
		k.produce(1)
		k.deliver(1)
		k.produce(1)
		p := k.process()
		slow := p.net.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: 0, Action: faultnet.Delay, Delay: 3 * time.Second})
		var isRunning atomic.Bool
		stopping := make(chan struct{})
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			isRunning.Store(true)
			<-stopping
			return k.mirror(ctx, tx, recs)
		}, concurrency)
		k.eventually("a call is running", isRunning.Load)
		k.pass(5 * time.Second)
		time.AfterFunc(200*time.Millisecond, func() { close(stopping) })
		require.NoError(k, p.stop())
		require.Equal(k, 1, slow.Hits())
		require.Equal(k, []int{1, 0}, k.read(k.out))
	})
}

// crashAt runs a process until it dies at a number.
func (k *kit) crashAt(p *process, fatal int, opts ...txnloop.Opt) {
	k.Helper()
	var isDead atomic.Bool
	p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		if slices.ContainsFunc(recs, func(r *kgo.Record) bool { return number(r) == fatal }) && !isDead.Swap(true) {
			k.pass(50 * time.Millisecond)
			p.net.Close()
		}
		return k.mirror(ctx, tx, recs)
	}, opts...)
	k.eventually("the process dies", isDead.Load)
	_ = p.stop()
	k.pass(time.Minute)
}

func (s setup) onThreeBrokers() setup {
	s.cluster = append(slices.Clip(s.cluster), txntest.NumBrokers(3))
	return s
}

func TestRecordThatKillsTheProcessIsTheOnlyDeadLetter(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims.onThreeBrokers()}, 4, func(k *kit, concurrency txnloop.Opt) {
		k.produce(120)
		opts := []txnloop.Opt{concurrency, txnloop.DeadLetters(k.letters)}
		for range 5 {
			k.crashAt(k.process(), 40, opts...)
		}
		k.run(k.mirror, opts...)
		k.finished(40)
	})
}

func TestRecordThatKillsTheProcessSparesThoseOfSlowerBrokers(t *testing.T) {
	on(t, []setup{withKIP1289.onThreeBrokers()}, 2, func(k *kit) {
		for i := range int32(2) {
			require.NoError(k, k.embedded.MoveLeader(k.in, i, i))
		}
		k.produce(2)
		for range 5 {
			p := k.process()
			slow := p.net.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: 1, Action: faultnet.Delay, Delay: 20 * time.Millisecond, Times: faultnet.Forever})
			k.crashAt(p, 0)
			require.Positive(k, slow.Hits())
		}
		require.Equal(k, []int{1}, k.read(k.out))
	})
}

func TestShareGroupReachesFullBatches(t *testing.T) {
	for cost, smallCalls := range map[time.Duration]int{time.Millisecond: 3, time.Second: 5, 3 * time.Second: 6} {
		t.Run(fmt.Sprint("calls of ", cost), func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				k.produce(1900)
				var log callLog
				p := k.run(log.wrap(k.taking(cost)))
				p.awaitRecords(k.sent)
				require.NoError(k, p.stop())
				for _, c := range log.calls[smallCalls : smallCalls+3] {
					require.Len(k, c.numbers, 500)
				}
			})
		})
	}
}

func TestShareGroupWaitsForItsOutputACL(t *testing.T) {
	on(t, []setup{withClaims.denying("out", kmsg.ACLOperationWrite)}, 1, func(k *kit) {
		k.produce(40)
		p := k.userProcess().run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
		require.ErrorIs(k, p.awaitFailure("produce").Err, kerr.TopicAuthorizationFailed)
		k.pass(4 * time.Minute)
		_, err := k.admin.DeleteACLs(k.Context(), kadm.NewACLs().Topics(k.out).ResourcePatternType(kadm.ACLPatternLiteral).Deny().DenyHosts().Operations(kadm.OpWrite))
		require.NoError(k, err)
		k.finished()
	})
}

func TestShareGroupWaitsForItsOutputTopic(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produce(40)
		k.out = "later"
		require.ErrorIs(k, k.run(k.mirror).awaitFailure("produce").Err, kerr.UnknownTopicOrPartition)
		k.pass(4 * time.Minute)
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, nil, k.out)
		require.NoError(k, err)
		k.finished()
	})
}
