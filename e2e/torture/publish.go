package torture

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	callers        = 100
	maxCallRecords = 4
	// callsPerBurst is how many calls a caller makes back to back. A pause after each call would hide a wrong order.
	callsPerBurst = 2
)

// callTimeouts are what each call draws its timeout from. The shortest often expires inside a transaction, and 0
// means none.
var callTimeouts = []time.Duration{20 * time.Millisecond, time.Second, 2 * time.Second, 2 * time.Second, callTime, 0}

// Publish is like [Run], but 100 goroutines share one publisher, and make up to rate calls a second in all. It
// ignores cfg.Pace. Freezes and cuts hit the coordinators of the publisher's first cfg.Sessions IDs.
func Publish(ctx context.Context, c *kafkatest.Cluster, cfg Config, rate int) (PublishReport, error) {
	r, err := newPublishRun(ctx, c, cfg)
	if err != nil {
		return PublishReport{}, err
	}
	r.net = faultnet.New()
	defer r.net.Close()
	interval := callers * callsPerBurst * time.Second / time.Duration(rate)
	load := func(ctx, until context.Context) {
		var running sync.WaitGroup
		for caller := range callers {
			running.Go(func() { r.runCaller(ctx, until, caller, interval) })
		}
		if r.cfg.FaultEvery > 0 {
			_ = r.network(until) // it never fails
		}
		running.Wait()
	}
	err = r.execute(ctx, load, r.disturb, kgo.Dialer(r.net.Dial))
	if err == nil {
		err = r.checkFaults()
	}
	return r.summary(), err
}

// runCaller makes a burst of random calls at each interval, while until is live.
func (r *publishRun) runCaller(ctx, until context.Context, caller int, interval time.Duration) {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, uint64(caller)+1))
	next := time.Now().Add(between(rng, 0, interval))
	number := 0
	for wait.Sleep(until, time.Until(next)) {
		next = time.Now().Add(interval)
		for range callsPerBurst {
			c := &publication{caller: caller, number: number, due: time.Now()}
			number++
			for range 1 + rng.IntN(maxCallRecords) {
				c.partitions = append(c.partitions, rng.Int32N(partitions))
			}
			r.publish(ctx, c, callTimeouts[rng.IntN(len(callTimeouts))])
		}
	}
}
