package shareconsumer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Without a claim log, AcknowledgeTransactionally enlists the consumer and sends TxnShareAcknowledge
// (KIP-1289) to the leader, which adds the group's state to the transaction. In the KIP's first
// version, the leader stages the acknowledgement only in memory, under the record's lock. This file
// rejects the commit if that lock may be gone, and the transaction must then be aborted.
//
// A lock can still be lost between the check and the coordinator's decision. A safety margin would
// reject timely commits without closing that window. TestExactlyOnce therefore requires every duplicate
// to match a broken connection or the KIP's corner case 1, 6, 12 or 13. There are no duplicates if the
// cluster keeps staged records locked until the transaction ends, which only txntest does.

// Flush is the pre-commit check, run before the session sends EndTxn.
func (st stager) Flush(ctx context.Context) error {
	if err := st.checkLocks(ctx); err != nil {
		return err
	}
	return st.checkReleases()
}

// checkLocks prevents this sequence, in which records are processed twice:
//
//  1. The transaction stages records.
//  2. Their locks expire, or their leader moves, or the connection to it breaks. The broker
//     gives the records to another member.
//  3. The transaction commits. Under KIP-1289 v1 this succeeds: the coordinator does not know
//     that the acknowledgements are void.
//
// It returns an error if step 2 has happened. Some clusters hold staged records until
// their transaction ends; on those, the leader only has to be alive.
func (st stager) checkLocks(ctx context.Context) error {
	nodes, err := st.lostRecords()
	if err == nil {
		silent, silentErr := st.confirmSessions(ctx)
		nodes, err = st.lostRecords() // the responses may have shown a loss
		if err == nil {
			nodes, err = silent, silentErr
		}
	}
	switch {
	case len(nodes) == 0: // either nothing is lost, or the records are lost on any cluster
		return err
	case st.clusterKeepsStaged(ctx, nodes):
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return err
}

const (
	// confirmedFor is how long a leader's response confirms its share session. Confirming before every
	// commit would add a round trip to short transactions.
	confirmedFor = 100 * time.Millisecond
	// longPollAfter is how long a fetch must be in flight to count as a long poll.
	longPollAfter = 50 * time.Millisecond
	// confirmTimeout limits the requests of a pre-commit check: an unresponsive broker may be
	// the one that lost the records.
	confirmTimeout = 2 * time.Second
)

// confirmSessions verifies that the leaders still have the share sessions in which the
// transaction's records were acquired. An idle connection may have broken long ago, and the
// leader may have redelivered the records since. It returns the nodes that do not respond.
func (st stager) confirmSessions(ctx context.Context) (silent []int32, err error) {
	pr := st.txns.proto
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	sessions := make(map[*shareSession]*node)
	for _, r := range st.txns.staged[st.s] {
		sessions[r.from.session] = r.from.partition.node
	}
	pinged := make(map[*node]bool)
	since := pr.now().Add(-confirmedFor)
	for {
		for s, n := range sessions {
			switch {
			case s.lost || s.confirmedAt.After(since):
				delete(sessions, s)
			case n.isLongPolling() && !pinged[n]:
				pinged[n] = true
				go n.ping(ctx)
			case n.flight == nil && !pr.now().Before(n.notBefore):
				n.checkSession()
			}
		}
		if len(sessions) == 0 {
			return nil, nil
		}
		soon, cancel := context.WithTimeout(ctx, longPollAfter) // isLongPolling may change without a wake-up
		_ = pr.waitUnless(soon, nil)                            // also after Close, which keeps these sessions
		cancel()
		if ctx.Err() != nil {
			for _, n := range sessions {
				silent = append(silent, n.id)
			}
			return silent, fmt.Errorf("%w: broker %d did not confirm within %v that this consumer still holds the acknowledged records", ErrNotHeld, silent[0], confirmTimeout)
		}
	}
}

// isLongPolling reports whether the leader appears to be holding a fetch until records
// arrive. mu is held.
func (n *node) isLongPolling() bool {
	if n.flight == nil {
		return false
	}
	since := n.proto.now().Sub(n.flight.startedAt)
	return since > longPollAfter && since < n.flight.maxWait
}

// ping confirms the share session of a node during a long poll. It uses another connection,
// because a request on the same one would wait behind the fetch. If the node responds and the
// fetch is still pending, the session is valid: otherwise the node would have rejected the
// fetch immediately. A frozen or partitioned node does not respond.
func (n *node) ping(ctx context.Context) {
	pr := n.proto
	began := pr.now()
	res := pr.tc.Lookup().Do(ctx, transport.Call{Target: transport.Node(n.id), New: func() kmsg.Request { return request.Metadata() }})
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	isFetchStillPending := n.flight != nil && n.flight.startedAt.Before(began)
	if res.Err == nil && isFetchStillPending {
		n.session.confirmedAt = began
		pr.wakeWaiters()
	}
}

// checkSession sends a ShareAcknowledge even if there is nothing to acknowledge: the response
// shows whether the share session is still valid. mu is held.
func (n *node) checkSession() {
	f := n.newFlight().acknowledge()
	f.startedAt = n.proto.now()
	n.flight = f
	go n.proto.exchange(context.Background(), f) // bounded by the lane, which Close keeps open for the transaction
}

// lostRecords returns an error if another member may have acquired records of the
// transaction. nodes lists the leaders that still hold them if the cluster keeps staged
// records. It is empty if the records are lost regardless.
func (st stager) lostRecords() (nodes []int32, err error) {
	pr := st.txns.proto
	pr.mu.Lock()
	defer pr.mu.Unlock()
	disconnected := false
	select {
	case <-pr.tc.Done():
		disconnected = true
	default:
	}
	now := pr.now()
	for _, r := range st.txns.staged[st.s] {
		lost := r.from.lost() || disconnected
		expiredEarly := r.redelivered && !lost // nothing else explains the redelivery
		expired := now.After(r.deadline) || expiredEarly
		switch {
		case r.redelivered:
			return nil, r.whyLost(expired)
		case !expired && !lost:
			continue
		case err == nil:
			err = r.whyLost(expired)
		}
		nodes = append(nodes, r.from.partition.node.id)
	}
	return nodes, err
}

// whyLost returns why another member may have a staged record. mu is held.
func (r *lockedRecord) whyLost(expired bool) error {
	p := r.from.partition
	switch {
	case expired:
		return fmt.Errorf("%w: offset %d of partition %d of topic %q, locked until %v", ErrLockExpired, r.offset, p.key.partition, p.topic, r.deadline.Format(time.RFC3339))
	case r.from.leaderMoved:
		return fmt.Errorf("%w: partition %d of topic %q has moved to another leader, which does not have the acknowledgement", ErrNotHeld, p.key.partition, p.topic)
	}
	return fmt.Errorf("%w: offset %d of partition %d of topic %q", errSessionLost, r.offset, p.key.partition, p.topic)
}

// clusterKeepsStaged reports whether the cluster keeps staged records until the end of their
// transaction, and the nodes that have them are alive.
func (st stager) clusterKeepsStaged(ctx context.Context, nodes []int32) bool {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	tc := door.Of(st.s.Client()) // the session's, since the consumer's may be closed
	if ok, err := tc.Supports(ctx, transport.CapShareAcksHeld); err != nil || !ok {
		return false
	}
	alive, err := tc.Brokers(ctx)
	return err == nil && !slices.ContainsFunc(nodes, func(id int32) bool { return !slices.Contains(alive, id) })
}
