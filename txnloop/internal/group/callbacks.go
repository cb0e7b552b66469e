package group

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Callback is the type of kgo's OnPartitions callbacks.
type Callback = func(context.Context, *kgo.Client, map[string][]int32)

// Callbacks are the user's kgo callbacks, each of which may be nil.
type Callbacks struct {
	OnAssigned, OnRevoked, OnLost Callback
	OnBlocked                     func(context.Context, *kgo.Client)
}

// IsSet reports whether there is any callback.
func (c Callbacks) IsSet() bool {
	return c.OnAssigned != nil || c.OnRevoked != nil || c.OnLost != nil || c.OnBlocked != nil
}

// callback returns a kgo callback that runs the loop's own and then the user's.
func (ms *membership) callback(ours func(map[string][]int32), users Callback, isRevoke bool) Callback {
	return func(ctx context.Context, cl *kgo.Client, partitions map[string][]int32) {
		<-ms.ready
		ms.setInCallback(true)
		defer ms.setInCallback(false)
		if ms.cfg.OnBlocked != nil && len(ms.cfg.Turn) > 0 {
			go ms.cfg.OnBlocked(ctx, cl) // as kgo does when a rebalance waits for the application
		}
		ours(partitions)
		ms.postponedMu.Lock()
		defer ms.postponedMu.Unlock()
		if users != nil {
			ms.postponed = append(ms.postponed, func() { users(ctx, cl, partitions) })
		}
		// The call before a join takes nothing away. Waiting for the handler there would delay the whole
		// group, and stop a KIP-848 member's heartbeats, so the user's callback runs with the next.
		if ms.cfg.Turn == nil || !isRevoke || len(partitions) > 0 || ms.ctx.Err() != nil {
			ms.runPostponed(ms.mustLeave)
		}
	}
}

// runPostponed runs the user's callbacks. With a Turn, it waits until no call is running and those for
// lost partitions have been canceled. A stuck call may never return, so a shutdown runs them anyway,
// and giveUp leaves them postponed.
func (ms *membership) runPostponed(giveUp <-chan struct{}) {
	if len(ms.postponed) > 0 && ms.cfg.Turn != nil {
		noted := make(chan struct{})
		ms.post(scheduler.Revoking{Allow: func() { close(noted) }})
		select {
		case <-noted:
		case <-ms.stopped:
		}
		select {
		case ms.cfg.Turn <- struct{}{}:
			defer func() { <-ms.cfg.Turn }()
		case <-ms.stopped:
		case <-giveUp:
			return
		}
	}
	for _, callback := range ms.postponed {
		callback()
	}
	ms.postponed = nil
}
