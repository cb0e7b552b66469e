package transport

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// queryAnyBroker sends a request to any broker on the lookup lane, hedging to other brokers
// if the first is slow. After a failure, the next call starts with a different broker.
func queryAnyBroker[R any](ctx context.Context, c *Client, send func(context.Context, *kgo.Broker) (R, error)) (R, error) {
	lc := c.lookup.lazy
	cl, err := lc.client()
	if err != nil {
		return *new(R), err
	}
	return hedged(ctx, c, knownBrokers(cl), func(ctx context.Context, before int) (R, error) {
		if before > 0 {
			lc.nextBroker()
		}
		skips := lc.skips.Load()
		resp, err := send(ctx, lc.broker(cl, -1))
		if err != nil {
			lc.skips.CompareAndSwap(skips, skips+1) // unless another call has moved on already
		}
		return resp, err
	})
}

func knownBrokers(cl *kgo.Client) int { return max(len(cl.DiscoveredBrokers()), len(cl.SeedBrokers())) }

const (
	// hedgeDelay is how long hedged waits for one broker before also trying another. Many
	// callers share these responses, and an unresponsive broker would block them for kgo's
	// timeout of 10 s or more.
	hedgeDelay = time.Second
	maxHedged  = 3
)

// hedged sends a request that any broker can serve. It calls send, and calls it again after
// each hedgeDelay without a response, at most once per broker. It returns the first
// successful response, or the last error if all calls fail.
//
// Calls to send may overlap. Each receives the number of earlier calls and a context that
// is canceled when hedged returns.
func hedged[R any](ctx context.Context, c *Client, brokers int, send func(ctx context.Context, before int) (R, error)) (R, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		resp R
		err  error
	}
	results := make(chan result, maxHedged)
	started, inFlight := 0, 0
	next := time.NewTimer(hedgeDelay)
	defer next.Stop()
	start := func() {
		before := started
		running := c.spawn(func() {
			resp, err := send(ctx, before)
			results <- result{resp, err}
		})
		if running {
			started++
			inFlight++
		}
	}
	// The first call starts directly, not through a timer of 0. If several such timers are selected
	// concurrently, Go 1.26's race detector can crash inside testing/synctest.
	start()
	if inFlight == 0 {
		return *new(R), kgo.ErrClientClosed
	}
	for {
		select {
		case <-next.C:
			if started < min(maxHedged, brokers) {
				start()
				next.Reset(hedgeDelay)
			}
		case a := <-results:
			inFlight--
			if a.err == nil || inFlight == 0 {
				return a.resp, a.err
			}
		}
	}
}
