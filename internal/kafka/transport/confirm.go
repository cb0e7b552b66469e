package transport

import (
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// confirmCoordinator looks up a transaction coordinator for [ConfirmedTxnCoordinator],
// bypassing the cache. It retries until a broker other than the coordinator confirms it, or
// ctx is done.
func (c *Client) confirmCoordinator(ctx context.Context, id string) (int32, error) {
	retry := c.newRetrier(keyFindCoordinator, "brokers to confirm a coordinator")
	for {
		node, err := c.queryForCoordinator(ctx, id)
		if err == nil {
			c.coordinators.txn.finish(id, node, nil)
			retry.wait.Over()
			return node, nil
		}
		if ctx.Err() != nil {
			return -1, newContextError(ctx, retry.last)
		}
		if le, ok := errors.AsType[*lookupError](err); !ok || !le.class.Retries() {
			return -1, err
		}
		c.lookup.lazy.refreshBrokers() // unresponsive brokers may have new addresses
		if err := retry.backOff(ctx, -1, true, err, "transactional_id", id); err != nil {
			return -1, err
		}
	}
}

// firstQueried is how many brokers a confirmation begins with. One of them may be the coordinator itself, and
// another may be frozen.
const firstQueried = 3

// queryForCoordinator sends FindCoordinator to a few brokers, and to the others only if none of those has confirmed a
// coordinator within hedgeDelay. It returns the first coordinator reported by a different broker. A broker that reports
// itself is trusted only if it is the only broker. Any error is a *lookupError or kgo.ErrClientClosed.
func (c *Client) queryForCoordinator(ctx context.Context, id string) (int32, error) {
	ctx, cancel := context.WithTimeout(ctx, maxHedged*hedgeDelay)
	defer cancel()
	cl, err := c.lookup.lazy.client()
	if err != nil {
		return -1, err
	}
	nodes, err := c.liveBrokers(ctx)
	if err != nil {
		return -1, err
	}
	type result struct {
		from, coordinator int32
		err               error
	}
	results := make(chan result, len(nodes))
	unqueried := rotatedFor(id, nodes)
	inFlight := 0
	query := func(count int) {
		for _, node := range unqueried[:count] {
			running := c.spawn(func() {
				coordinator, err := c.queryCoordinator(ctx, cl, node, id)
				results <- result{node, coordinator, err}
			})
			if !running {
				results <- result{err: kgo.ErrClientClosed}
			}
		}
		unqueried = unqueried[count:]
		inFlight += count
	}
	query(min(firstQueried, len(nodes)))
	overdue := time.After(hedgeDelay)
	last := errNoCoordinator(id)
	for inFlight > 0 {
		select {
		case a := <-results:
			inFlight--
			switch {
			case errors.Is(a.err, kgo.ErrClientClosed):
				return -1, a.err
			case a.err != nil:
				last = a.err
			case a.coordinator != a.from || len(nodes) == 1:
				return a.coordinator, nil
			}
			if inFlight == 0 {
				query(len(unqueried))
			}
		case <-overdue:
			query(len(unqueried))
		case <-ctx.Done():
			return -1, last
		}
	}
	return -1, last
}

// rotatedFor returns the nodes in an order that depends on a transactional ID. Each ID then reuses its connections,
// and many IDs spread their requests over the cluster.
func rotatedFor(id string, nodes []int32) []int32 {
	if len(nodes) == 0 {
		return nil
	}
	first := crc32.ChecksumIEEE([]byte(id)) % uint32(len(nodes))
	return slices.Concat(nodes[first:], nodes[:first])
}

// liveBrokers returns the live brokers according to any one broker.
func (c *Client) liveBrokers(ctx context.Context) ([]int32, error) {
	resp, err := queryAnyBroker(ctx, c, func(ctx context.Context, to *kgo.Broker) (kmsg.Response, error) {
		return wire.Send(ctx, to, wire.Track(request.Metadata()))
	})
	switch {
	case c.ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed):
		return nil, kgo.ErrClientClosed
	case err != nil:
		return nil, &lookupError{ClassRetriable, true, err}
	}
	return nodeIDs(resp.(*kmsg.MetadataResponse)), nil
}

// queryCoordinator sends FindCoordinator for a transactional ID to one broker.
func (c *Client) queryCoordinator(ctx context.Context, cl *kgo.Client, node int32, id string) (coordinator int32, err error) {
	t := wire.Track(findCoordinatorRequest(coordinatorTxn, []string{id}))
	t.RequireVersion(1) // v0 has no type, and looks up a group
	r, err := wire.Send(ctx, cl.Broker(int(node)), t)
	switch {
	case c.ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed):
		return -1, kgo.ErrClientClosed
	case err != nil:
		return -1, &lookupError{ClassRetriable, t.Written(), err}
	}
	resp := r.(*kmsg.FindCoordinatorResponse)
	if len(resp.Coordinators) > 0 { // from v4 on
		a := resp.Coordinators[0]
		return c.coordinatorOf(id, a.NodeID, a.ErrorCode, a.ErrorMessage)
	}
	return c.coordinatorOf(id, resp.NodeID, resp.ErrorCode, resp.ErrorMessage)
}
