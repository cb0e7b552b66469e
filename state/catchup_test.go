package state_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// The tests in this file are for rule 7.

const compacted = "cleanup.policy=compact"

const behindWarning = "the view may lack some keys"

// holdFetches lets a test act between a view's ListOffsets and its Fetch. Until release, no Fetch reaches a broker.
func (k *kit) holdFetches() (release func()) {
	held := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.DelayRequest})
	return func() {
		require.Positive(k, held.Hits())
		held.Remove()
		held.Release()
	}
}

// slowFetches makes each Fetch reach its broker late, and its response end at the first batch.
func (k *kit) slowFetches(delay time.Duration) {
	k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Delay: delay,
		EditRequest: func(req kmsg.Request) { req.(*kmsg.FetchRequest).MaxBytes = 1 },
	})
}

// replaceAndCompact writes a new value, and waits until compaction has removed the key's older records. The records
// before the new value are too large for one fetch.
func (k *kit) replaceAndCompact(key string) {
	k.Helper()
	incompressible := make([]byte, 900<<10)
	rand.Read(incompressible)
	for i := range 3 {
		k.write(0, fmt.Sprintf("filler%d=%s", i, incompressible))
	}
	k.write(0, key+"=new")
	k.write(0, "last=1")
	bubble.Pass(2 * time.Second)
}

func (k *kit) requireKeys(v *view, keys ...string) {
	k.Helper()
	for _, key := range keys {
		_, ok, err := v.Get(k.Ctx(), []byte(key))
		require.NoError(k, err)
		require.True(k, ok, "the view lacks %q", key)
	}
}

func TestALoadedViewHasKeysThatWereReplacedDuringItsLoad(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "first=1")
		k.write(0, "a=old")
		release := k.holdFetches()
		v := k.newView()
		k.run(v)
		bubble.Pass(time.Second)
		k.replaceAndCompact("a")
		k.slowFetches(time.Second)
		release()
		k.requireKeys(v, "first", "a")
		require.Empty(k, warningsIn(&k.log))
	}, compacted)
}

func TestSyncFindsKeysThatWereReplacedWhileItWaited(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "first=1")
		v := k.loadedView()
		release := k.holdFetches()
		bubble.Pass(6 * time.Second) // for the fetch that the follower has sent already
		k.write(0, "a=old")
		synced := make(chan error)
		go func() { synced <- v.Sync(context.Background()) }()
		bubble.Pass(time.Second)
		k.replaceAndCompact("a")
		k.slowFetches(time.Second)
		release()
		require.NoError(k, <-synced)
		k.requireKeys(v, "a")
	}, compacted)
}

func TestAViewThatPassesNoHoleListsTheEndsOnce(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.begin("-1", 0, "a=1")(kgo.TryCommit)
		v := k.loadedView()
		listings := func() int {
			before := k.Net.Requests(int16(kmsg.ListOffsets))
			require.NoError(k, v.Sync(k.Ctx()))
			return k.Net.Requests(int16(kmsg.ListOffsets)) - before
		}
		ofAnIdleView := listings()
		k.begin("-1", 0, "a=2", "b=1")(kgo.TryCommit)
		require.Equal(k, ofAnIdleView, listings())
		k.requireContents(v, "a=2", "b=1")
	})
}

func TestCatchingUpDoesNotWaitForATransactionThatBeganDuringTheLoad(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.begin("-1", 0, "hole=1")(kgo.TryAbort)
		k.write(0, "a=1")
		release := k.holdFetches()
		v := k.newView()
		k.run(v)
		bubble.Pass(time.Second)
		end := k.begin("-2", 0, "b=1")
		release()
		bubble.Pass(time.Second)
		require.True(k, v.Status().Loaded)
		k.requireContents(v, "a=1")
		end(kgo.TryAbort)
	})
}

// keepAborting leaves a hole in every round of a load.
func (k *kit) keepAborting(every time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		cl := k.Kgo(kgo.TransactionalID("aborter"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for i := 0; ctx.Err() == nil && cl.BeginTransaction() == nil; i++ {
			cl.ProduceSync(ctx, k.record(0, fmt.Sprint("hole=", i)))
			_ = cl.EndTransaction(ctx, kgo.TryAbort)
			time.Sleep(every) // the bubble's clock
		}
	}()
	k.Cleanup(func() {
		cancel()
		<-done
	})
}

func TestAViewOfABusyTopicLoadsAfterABoundedNumberOfRounds(t *testing.T) {
	for name, c := range map[string]struct {
		fetchTime time.Duration
		configs   []string
	}{
		"quick rounds": {fetchTime: time.Second},
		"each round outlasts delete.retention.ms": {4 * time.Second, []string{compacted, "delete.retention.ms=3000"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCleaner(t, time.Hour, func(k *kit) {
				k.write(0, "a=1")
				k.keepAborting(300 * time.Millisecond)
				bubble.Pass(time.Second)
				k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: c.fetchTime})
				v := k.newView()
				k.run(v)
				bubble.Pass(20 * c.fetchTime)
				require.True(k, v.Status().Loaded, warningsIn(&k.log))
				require.Contains(k, warningsIn(&k.log), behindWarning)
			}, c.configs...)
		})
	}
}
