package transport

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wait"
)

// stragglerTimeout is how long EveryBroker waits for the other brokers once one has responded.
const stragglerTimeout = 2 * time.Second

// EveryBroker sends a read-only call to each live broker, and returns the responses. It waits
// for the first as long as ctx allows, but leaves out brokers that fail or respond much later.
func (c *Client) EveryBroker(ctx context.Context, call Call) ([]kmsg.Response, error) {
	waiting := NewWaitLog(c.log, "any broker to respond")
	for attempt := 1; ; attempt++ {
		nodes, err := c.Brokers(ctx)
		if err != nil {
			return nil, err
		}
		responses, failed := c.sendToEach(ctx, nodes, call)
		switch {
		case len(responses) > 0:
			return responses, nil
		case failed.Err != nil && !failed.Class.Retries():
			return nil, failed.Err
		}
		waiting.Failed(failed.Err)
		err = wait.SleepUnlessClosed(ctx, c.backoff(attempt), c.Done())
		if err != nil && ctx.Err() != nil {
			return nil, newContextError(ctx, failed.Err)
		}
	}
}

// sendToEach makes one attempt at each node, concurrently. It returns the successful responses and
// the last failure.
func (c *Client) sendToEach(ctx context.Context, nodes []int32, call Call) (responses []kmsg.Response, failed Result) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan Result, len(nodes))
	call.StopIf = func(Result) bool { return true }
	for _, node := range nodes {
		call := call
		call.Target = Node(node)
		go func() { results <- c.lookup.Do(ctx, call) }()
	}
	stragglers := time.AfterFunc(stragglerTimeout, cancel)
	stragglers.Stop() // the first response starts the timer
	defer stragglers.Stop()
	for range nodes {
		res := <-results
		if res.Err != nil {
			failed = res
			continue
		}
		responses = append(responses, res.Resp)
		if len(responses) == 1 {
			stragglers.Reset(stragglerTimeout)
		}
	}
	return responses, failed
}
