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
		isCallRunning := len(ms.cfg.Turn) > 0
		if ms.cfg.OnBlocked != nil && isCallRunning {
			go ms.cfg.OnBlocked(ctx, cl) // as kgo does when a rebalance waits for the application
		}
		ours(partitions)
		ms.callbacksMu.Lock()
		defer ms.callbacksMu.Unlock()
		if users != nil {
			ms.pendingCallbacks = append(ms.pendingCallbacks, func() { users(ctx, cl, partitions) })
		}
		// The revocation before a join takes nothing away. Waiting for the handler there would delay the whole
		// group, and stop a KIP-848 member's heartbeats, so the user's callback stays pending until the next one.
		revokesNothing := isRevoke && len(partitions) == 0
		staysPending := revokesNothing && ms.cfg.Turn != nil && ms.ctx.Err() == nil
		if !staysPending {
			ms.runPendingCallbacks(ms.mustLeave)
		}
	}
}

// runPendingCallbacks runs the user's callbacks. With a Turn, it first waits until the calls for lost partitions have
// been canceled and no call is running. A stuck call may never return, so two things end that wait: at a shutdown the
// callbacks run anyway, and if stopWaiting is closed they stay pending. callbacksMu is held.
func (ms *membership) runPendingCallbacks(stopWaiting <-chan struct{}) {
	if len(ms.pendingCallbacks) > 0 && ms.cfg.Turn != nil {
		// Once the scheduler allows this empty revocation, it has handled all earlier events, including Lost.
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
		case <-stopWaiting:
			return
		}
	}
	for _, callback := range ms.pendingCallbacks {
		callback()
	}
	ms.pendingCallbacks = nil
}
