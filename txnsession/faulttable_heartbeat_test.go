package txnsession_test

import (
	"context"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// beating: an open transaction on a cluster whose brokers announce TxnHeartbeat.
func beating(c *cell, ctx context.Context) {
	testkit.AnnounceHeartbeats(c.net)
	open(c, ctx)
}

// respondToHeartbeats responds to the heartbeats that the fault does not match: no broker
// supports them.
func respondToHeartbeats(c *cell) { testkit.ServeHeartbeats(c.net) }

func callHeartbeat(c *cell, ctx context.Context) error { return c.s.Heartbeat(ctx) }

func beatRejected(f fault) want {
	switch f.row.Class {
	case transport.ClassFenced:
		return fails(dead, fatal|fenced|notCommitted)
	case transport.ClassFatal:
		return fails(dead, fatal|notCommitted)
	case transport.ClassAbortable:
		return fails(mustAbort, abortable|notCommitted)
	}
	return fails(inTxn, 0)
}

func beatCut(f fault) want {
	if f.down {
		return fails(inTxn, neverSent)
	}
	return fails(inTxn, 0)
}

// needsBroker: faults that deliver the request to a broker.
func needsBroker(f fault) bool {
	if f.row != nil || f.down {
		return false
	}
	switch f.what[0].Action {
	case faultnet.Refuse, faultnet.CutBefore:
		return false
	}
	return true
}
