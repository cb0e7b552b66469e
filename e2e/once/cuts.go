package once

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// longestRequest is how long a client waits for the response to a Produce. Most other requests
// time out after half of it.
const longestRequest = 20 * time.Second

// cutNodes cuts off one node after another for the run's duration, alternately for less and for more
// than any request timeout. The longest cuts also shrink the ISRs. All nodes are connected when it returns.
func (r *run) cutNodes(ctx, input context.Context) error {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 1))
	end := time.Now().Add(r.cfg.Duration)
	for round := 0; wait.Sleep(input, r.cfg.CutNodeEvery); round++ {
		if time.Now().After(end) && r.counter(shortCuts) > 0 && r.counter(longCuts) > 0 {
			break // do not further delay loops that are behind schedule
		}
		kind, lasts := shortCuts, time.Second+time.Duration(rng.Int64N(int64(5*time.Second)))
		if round%2 == 1 {
			kind, lasts = longCuts, longestRequest+time.Second+time.Duration(rng.Int64N(int64(20*time.Second)))
		}
		if err := r.cutNode(ctx, 1+rng.IntN(r.c.Spec().Nodes), kind, lasts); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) cutNode(ctx context.Context, node int, kind Counter, lasts time.Duration) error {
	defer r.beginNodeFault()()
	r.cfg.Log("node %d is cut off for %v", node, lasts.Round(time.Millisecond))
	if err := r.c.CutOff(node); err != nil {
		return err
	}
	if wait.Sleep(ctx, lasts) && r.c.Connections(node) > 0 {
		r.add(kind, 1)
	}
	r.cfg.Log("node %d is reconnected", node)
	return r.c.Reconnect(node)
}

// beginNodeFault waits until no other node has a fault: a restarted node could not catch up with
// one that is cut off.
func (r *run) beginNodeFault() (end func()) {
	r.nodeFault.Lock()
	r.nodesCalmAt.Store(math.MaxInt64)
	return func() {
		r.nodesCalmAt.Store(time.Now().UnixNano())
		r.nodeFault.Unlock()
	}
}
