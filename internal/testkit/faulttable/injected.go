package faulttable

import (
	"context"
	"errors"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// NetworkFault is something that the network does to a request.
type NetworkFault struct {
	Name   string
	Action faultnet.Action
	// OutOfTime means that the caller's context is canceled while the fault is still active.
	OutOfTime bool
}

// NetworkFaults are those that each request is tested with.
var NetworkFaults = []NetworkFault{
	{"refused", faultnet.Refuse, false},
	{"cut before", faultnet.CutBefore, false},
	{"cut after", faultnet.CutAfter, false},
	{"cut, arrives late", faultnet.CutLate, false},
	{"duplicated", faultnet.Duplicate, false},
	{"refused, out of time", faultnet.Refuse, true},
	{"cut before, out of time", faultnet.CutBefore, true},
	{"cut after, out of time", faultnet.CutAfter, true},
	{"response delayed, out of time", faultnet.Delay, true},
	{"request delayed, out of time", faultnet.DelayRequest, true},
}

// Injected holds the faults of a cell.
type Injected []*faultnet.Injection

// ErrOutOfTime is the cause with which CancelAtHit cancels a context.
var ErrOutOfTime = errors.New("the caller timed out")

// CancelAtHit cancels a context once the last fault has matched a request. This simulates the
// caller's timeout without a clock.
func (fs Injected) CancelAtHit(ctx context.Context, cancel context.CancelCauseFunc) {
	last := fs[len(fs)-1]
	go func() {
		if last.WaitHits(ctx, 1) == nil {
			cancel(ErrOutOfTime)
		}
	}()
}

// RequireHits waits until every fault has matched a request, and fails the test otherwise.
func (fs Injected) RequireHits(ctx context.Context, t require.TestingT) {
	for _, inj := range fs {
		require.NoError(t, inj.WaitHits(ctx, 1), "no request matched the fault")
		require.NoError(t, inj.Err())
	}
}

// Remove removes the faults and releases what they hold.
func (fs Injected) Remove() {
	for _, inj := range fs {
		inj.Remove()
	}
}
