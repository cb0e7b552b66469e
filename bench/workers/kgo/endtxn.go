package main

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// connections is how many connections to a coordinator carry EndTxn requests.
const connections = 8

func (c *client) Load(lines []string) (func(context.Context) error, error) {
	versions := kversion.Stable()
	if c.job.TV0 {
		// The broker advertises version 5 before TV2 too, but then rejects it.
		versions.SetMaxKeyVersion(kmsg.EndTxn.Int16(), 4)
	}
	for len(c.conns) < connections {
		cl, err := kgo.NewClient(kgo.SeedBrokers(c.job.Brokers...), kgo.MaxVersions(versions))
		if err != nil {
			return nil, err
		}
		c.conns = append(c.conns, cl)
	}
	reqs := make([]kmsg.EndTxnRequest, len(lines))
	for i, line := range lines {
		req := &reqs[i]
		req.Commit = true
		if _, err := fmt.Sscan(line, &req.TransactionalID, &req.ProducerID, &req.ProducerEpoch); err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context) error { return c.commit(ctx, reqs) }, nil
}

// commit does the minimum needed to commit the transactions, with no checks or retries.
func (c *client) commit(ctx context.Context, reqs []kmsg.EndTxnRequest) error {
	coordinators, err := findCoordinators(ctx, c.conns[0], reqs)
	if err != nil {
		return err
	}
	var taken atomic.Int64
	senders := connections * c.job.InFlight
	return worker.Each(senders, senders, func(sender int) error {
		cl := c.conns[sender%connections]
		for n := taken.Add(1); n <= int64(len(reqs)); n = taken.Add(1) {
			req := &reqs[n-1]
			resp, err := req.RequestWith(ctx, cl.Broker(coordinators[req.TransactionalID]))
			if err == nil {
				err = kerr.ErrorForCode(resp.ErrorCode)
			}
			if err != nil {
				return fmt.Errorf("commit %s: %w", req.TransactionalID, err)
			}
		}
		return nil
	})
}

// findCoordinators looks up the node of each transactional ID with one request.
func findCoordinators(ctx context.Context, cl *kgo.Client, reqs []kmsg.EndTxnRequest) (map[string]int, error) {
	find := kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: make([]string, len(reqs))}
	for i := range reqs {
		find.CoordinatorKeys[i] = reqs[i].TransactionalID
	}
	resp, err := find.RequestWith(ctx, cl.SeedBrokers()[0])
	if err != nil {
		return nil, err
	}
	nodes := make(map[string]int, len(reqs))
	for _, found := range resp.Coordinators {
		if err := kerr.ErrorForCode(found.ErrorCode); err != nil {
			return nil, fmt.Errorf("find the coordinator of %s: %w", found.Key, err)
		}
		nodes[found.Key] = int(found.NodeID)
	}
	return nodes, nil
}
