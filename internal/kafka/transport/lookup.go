package transport

import (
	"context"
	"errors"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

const (
	maxLookups    = 1000 // maximum number of IDs in one request
	singleLookups = 16   // concurrent requests if the broker does not support batching
	manyLookups   = 4    // first version of FindCoordinator that supports batching
)

// sendQueued sends lookups until the queue is empty.
func (cc *coordinatorCache) sendQueued() {
	for ids := cc.dequeue(); len(ids) > 0; ids = cc.dequeue() {
		rest := cc.lookUp(ids)
		if len(rest) == 0 {
			continue
		}
		// Brokers before Kafka 3.0 respond only for the first ID.
		var singles sync.WaitGroup
		slots := make(chan struct{}, singleLookups)
		for _, id := range rest {
			slots <- struct{}{}
			singles.Go(func() {
				defer func() { <-slots }()
				cc.lookUp([]string{id})
			})
		}
		singles.Wait()
	}
}

// lookUp sends one FindCoordinator and completes the lookups that the response covers. It
// returns the remaining IDs if the broker does not support batching.
func (cc *coordinatorCache) lookUp(ids []string) (rest []string) {
	resp, err := cc.c.findCoordinator(findCoordinatorRequest(cc.kind, ids))
	if err != nil {
		for _, id := range ids {
			cc.finish(id, -1, err)
		}
		return nil
	}
	if resp.Version < manyLookups {
		node, err := cc.c.coordinatorOf(ids[0], resp.NodeID, resp.ErrorCode, resp.ErrorMessage)
		cc.finish(ids[0], node, err)
		return ids[1:]
	}
	byID := make(map[string]*kmsg.FindCoordinatorResponseCoordinator, len(resp.Coordinators))
	for i := range resp.Coordinators {
		byID[resp.Coordinators[i].Key] = &resp.Coordinators[i]
	}
	for _, id := range ids {
		node := int32(-1)
		err := errNoCoordinator(id)
		if a := byID[id]; a != nil {
			node, err = cc.c.coordinatorOf(id, a.NodeID, a.ErrorCode, a.ErrorMessage)
		}
		cc.finish(id, node, err)
	}
	return nil
}

func findCoordinatorRequest(kind int8, ids []string) *kmsg.FindCoordinatorRequest {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorType = kind
	// kgo chooses the version when it sends the request, so both fields are set.
	req.CoordinatorKey = ids[0] // below v4
	req.CoordinatorKeys = ids   // from v4 on
	return req
}

// coordinatorOf converts a FindCoordinator result into a node or a *lookupError.
func (c *Client) coordinatorOf(id string, node int32, code int16, msg *string) (int32, error) {
	switch {
	case code != 0:
		text := ""
		if msg != nil {
			text = *msg
		}
		return -1, &lookupError{c.classify(keyFindCoordinator, code).Class, true, codeError(code, text)}
	case node < 0:
		return -1, errNoCoordinator(id)
	}
	return node, nil
}

// findCoordinator sends a copy of req to any broker. An error is a *lookupError or
// kgo.ErrClientClosed.
func (c *Client) findCoordinator(req *kmsg.FindCoordinatorRequest) (*kmsg.FindCoordinatorResponse, error) {
	return queryAnyBroker(c.ctx, c, func(ctx context.Context, to *kgo.Broker) (*kmsg.FindCoordinatorResponse, error) {
		mine := *req // calls may overlap, and kgo sets the version
		t := wire.Track(&mine)
		if req.CoordinatorType == coordinatorTxn {
			t.RequireVersion(1) // v0 has no type, and looks up a group
		}
		resp, err := wire.Send(ctx, to, t)
		if err == nil {
			return resp.(*kmsg.FindCoordinatorResponse), nil
		}
		if c.ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed) {
			return nil, kgo.ErrClientClosed
		}
		class := ClassRetriable
		if !t.Written() {
			class, err = c.classifyUnsent(ctx, -1, t, err)
		}
		return nil, &lookupError{class, t.Written(), err}
	})
}
