package shareconsumer

import (
	"context"
	"time"
)

// node is a broker that leads, or has led, partitions of this member, with the share
// session that the consumer has on it. There is one request in flight at a time, since each
// needs the epoch after that of the request before. The consumer's mu guards it.
type node struct {
	c          *Consumer
	id         int32
	partitions map[partitionKey]*sharePartition
	session    *session
	flight     *flight // the request in flight, or nil

	quota     quota
	buffered  int // its records in the consumer's buffer
	notBefore time.Time
	failures  int   // consecutive failed requests
	err       error // error of the last request, or nil
}

// sendNext sends the node's next request, unless there is nothing to send or one is in
// flight. c.mu is held.
func (n *node) sendNext(now time.Time) {
	if n.flight != nil {
		return
	}
	f := n.nextFlight(now)
	if f == nil {
		return
	}
	ctx, cancel := context.WithCancel(n.c.life)
	if len(f.acks) == 0 && f.maxWait > maxWaitHolding {
		f.cancel = cancel
	}
	n.flight, f.startedAt = f, now
	n.c.work.Go(func() {
		defer cancel()
		n.c.exchange(ctx, f)
	})
}

// cancelLongPoll cancels a long-polling fetch by closing its connection, unless that would
// lose records or acknowledgements. If the broker later acquires records for the fetch, it
// releases them when it detects the disconnect.
func (n *node) cancelLongPoll() {
	if acks, _, _ := n.pending(); n.flight != nil && n.flight.cancel != nil && len(n.session.acquisitions) == 0 && !acks && !n.neededByTransaction() {
		n.flight.cancel()
	}
}

// nextFlight builds the node's next request. It returns nil if there is none to send now.
func (n *node) nextFlight(now time.Time) *flight {
	if n.c.isLeaving() {
		return n.lastFlight()
	}
	if now.Before(n.notBefore) {
		return nil
	}
	f := n.newFlight()
	fetch := n.wantsFetch(now)
	acks, renewals, notWithFetch := n.pending()
	holds := len(n.session.acquisitions) > 0
	switch {
	case n.session.epoch == 0 && holds:
		return f.fetchNothing(now) // replaces a session
	case n.session.epoch == 0:
		// Nothing was acquired in it, so there is nothing to acknowledge.
	case renewals, acks && (notWithFetch || len(n.c.flushing) > 0):
		f.renews = renewals
		return f.acknowledge()
	case !fetch && !acks && !holds && n.isIdle() && !n.neededByTransaction():
		f.endsSession = true
		return f.acknowledge()
	}
	if fetch {
		return f.fetchRecords(now)
	}
	if at, ok := n.keepAliveAt(); ok && !now.Before(at) {
		return f.acknowledge()
	}
	return nil
}

// lastFlight builds the next request during Close: first the remaining acknowledgements, then
// the request that closes the session.
func (n *node) lastFlight() *flight {
	if n.session.epoch == 0 {
		return nil
	}
	acks, _, _ := n.pending()
	if !acks && n.neededByTransaction() {
		return nil
	}
	f := n.newFlight()
	f.endsSession = !acks
	return f.acknowledge()
}

// wantsFetch reports whether to fetch from the node, for a waiting Poll or to fetch ahead.
func (n *node) wantsFetch(now time.Time) bool {
	c := n.c
	if c.drained || now.Before(n.quota.notBefore) || !(c.pollsWaiting > 0 && c.buffer.len() == 0 || c.fetchingAhead && n.buffered == 0) {
		return false
	}
	for _, p := range n.partitions {
		if p.isFetchable(now) {
			return true
		}
	}
	return false
}

// isIdle reports whether the node leads no assigned partition and has nothing to resend.
func (n *node) isIdle() bool {
	for _, p := range n.partitions {
		if p.assigned || len(p.resend) > 0 {
			return false
		}
	}
	return true
}

// pending reports whether there is anything to acknowledge or renew, and whether some
// acknowledgements cannot be piggybacked on a fetch. That is the case if they are due before
// the next fetch, if a quota delays that fetch, or if their partition must not be fetched,
// for example because it is paused: including a partition's acknowledgements in a fetch also
// fetches from it.
func (n *node) pending() (acks, renewals, notWithFetch bool) {
	now := n.c.now()
	for _, p := range n.partitions {
		a, r := p.pending()
		acks, renewals = acks || a, renewals || r
		notWithFetch = notWithFetch || a && (!p.isFetchable(now) || p.acksDue(now) || now.Before(n.quota.notBefore))
	}
	return acks, renewals, notWithFetch
}

// backOff delays the next request after a failure.
func (n *node) backOff(now time.Time, err error) {
	n.failures++
	n.err = err
	n.notBefore = now.Add(backoff(n.failures))
}

// dropIdlePartitions removes partitions that need no further requests to the node.
func (n *node) dropIdlePartitions() {
	for key, p := range n.partitions {
		acks, renewals := p.pending()
		if !p.assigned && !p.inSession && !acks && !renewals && len(p.resend) == 0 && !p.holdsRecords() {
			delete(n.partitions, key)
		}
	}
}
