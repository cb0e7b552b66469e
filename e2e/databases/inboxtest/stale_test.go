package inboxtest_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// evict removes the group's only member, which finds out with its next heartbeat.
func (k *loopKit) evict() {
	groups, err := kadm.NewClient(k.raw).DescribeGroups(k.Context(), k.group)
	require.NoError(k, err)
	req := kmsg.NewPtrLeaveGroupRequest()
	req.Group, req.Members = k.group, []kmsg.LeaveGroupRequestMember{{MemberID: groups[k.group].Members[0].MemberID}}
	_, err = req.RequestWith(k.Context(), k.raw)
	require.NoError(k, err)
}

// While a member is frozen, another processes its record and trims the mark.
func TestFrozenMemberNeitherStopsNorRepeatsTrimmedRecords(t *testing.T) {
	t.Parallel()
	for earlier := range 2 {
		t.Run(fmt.Sprint("after ", earlier), func(t *testing.T) {
			onLoop(t, postgres, func(k *loopKit) {
				k.configure(inbox.KeepFor(0), inbox.TrimEvery(0))
				k.groupOpts = []kgo.Opt{kgo.SessionTimeout(2 * patience)}
				unaware := k.cluster.Inject(txntest.Fault{Key: int16(kmsg.Heartbeat), Node: txntest.AnyNode, Action: txntest.Answer, Times: -1})
				var freezes, isFrozen atomic.Bool
				woken := make(chan struct{})
				wake := sync.OnceFunc(func() { close(woken) })
				defer wake()
				h := k.handler(apply)
				loop := k.start(func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
					if freezes.Load() {
						isFrozen.Store(true)
						<-woken
					}
					return h(ctx, tx, all)
				})
				require.NoError(k, loop.feed(earlier))
				freezes.Store(true)
				held := k.produce(1)
				k.await("the call", isFrozen.Load)

				k.evict()
				k.call(apply, held...)
				k.commitOffset(0, int64(k.produced))
				require.Equal(k, k.produced, k.trim())

				wake()
				var hasEnded atomic.Bool
				go func() { hasEnded.Store(loop.wait() != nil) }()
				k.await("the call's result", func() bool {
					return hasEnded.Load() || len(k.failed("another member")) > 0 || len(k.effects()) > k.produced
				})
				require.Equal(k, upTo(k.produced), k.effects())
				unaware.Remove()
				k.produce(1)
				require.NoError(k, loop.outcome(earlier+1))
				require.Equal(k, upTo(k.produced), k.effects())
				loop.stop()
			})
		})
	}
}

func TestApplicationThatStartsBelowTheFloorEndsRun(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(5)
		k.expireMarksBelow(5)
		require.Equal(k, 5, k.trim())
		k.groupOpts = []kgo.Opt{kgo.AdjustFetchOffsetsFn(func(_ context.Context, at map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
			at[k.in][0] = kgo.NewOffset().At(2)
			return at, nil
		})}
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
	})
}
