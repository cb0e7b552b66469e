package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

// checkPreparedClaims must follow the end of every member and of the committer.
func (g *shareGroup) checkPreparedClaims() {
	var claims []*preparedClaim
	for _, m := range g.members {
		claims = append(claims, m.claims...)
	}
	g.notePlans(claims)
	for _, c := range claims {
		for _, d := range c.deliveries {
			if d.isInTransaction {
				c.checkIsWithheld(d)
				c.checkDeliveryCountIsKept(d)
			}
		}
	}
}

// notePlans lists every part of a plan, so that the coverage check also misses one that is never drawn.
func (g *shareGroup) notePlans(claims []*preparedClaim) {
	note := func(situation string, applies func(*preparedClaim) bool) {
		g.seen.note("prepared claim: "+situation, slices.ContainsFunc(claims, applies))
	}
	for _, role := range writerRoles {
		note(string(role), func(c *preparedClaim) bool { return c.writer == role })
	}
	for _, p := range paces {
		note(string(p), func(c *preparedClaim) bool { return c.pace == p })
	}
	for _, e := range slices.Concat(writerEndings, committerEndings) {
		note(e.call, func(c *preparedClaim) bool { return c.ending.call == e.call })
	}
	note("a pool's session ends it", func(c *preparedClaim) bool { return c.isPooled && c.writer == writerEnds })
	note("a pool's session is released with it", func(c *preparedClaim) bool { return c.isPooled && c.writer == writerLeaves })
	note("it outlasts a lock with AutoRenew while its writer waits", func(c *preparedClaim) bool {
		return c.writer == writerWaits && c.outlastsLockWithAutoRenew()
	})
	note("it outlasts a lock with AutoRenew after its writer has left the session", func(c *preparedClaim) bool {
		return c.writer == writerLeaves && c.outlastsLockWithAutoRenew()
	})
	note("a member acquires its orders meanwhile", func(c *preparedClaim) bool {
		next, isAcquired := g.acquisitions.after(c.deliveries[0])
		return isAcquired && next.at.Before(c.decided)
	})
}

func (c *preparedClaim) outlastsLockWithAutoRenew() bool {
	end := c.prepared.Add(lockDuration)
	return c.g.autoRenews && c.decided.After(end) && c.member.closed.After(end)
}

// checkVerdict requires the planned verdict. The checks of the bills compare it with what a consumer reads.
func (c *preparedClaim) checkVerdict(p *process, call string, verdict txnsession.Verdict, err error) {
	hasSucceeded := p.succeeds(fmt.Sprint(call, " of ", c), err)
	if hasSucceeded && verdict != c.ending.wantedVerdict() {
		c.g.Errorf("wrong verdict: %v from %s of %v", verdict, call, c)
	}
}

// checkDuplicateIsAbortable requires that Prepare fails as Commit does if another member was first.
func (c *preparedClaim) checkDuplicateIsAbortable(err error) {
	if !txnsession.IsAbortable(err) || !txnsession.IsNotCommitted(err) {
		c.g.Errorf("wrong predicates: Prepare of %v: %v", c, err)
	}
}

// checkIsWithheld requires that no Poll returns an order while its claim is prepared. The exception is an order that
// another member may have fetched before the claim was written.
func (c *preparedClaim) checkIsWithheld(d *delivery) {
	next, isAcquired := c.g.acquisitions.after(d)
	if isAcquired && !next.at.After(c.prepared) {
		return
	}
	for _, other := range c.g.deliveriesOf(d.order) {
		if other.polled.After(c.prepared) && other.polled.Before(c.decided) {
			c.g.Errorf("not withheld: %v, although it is claimed by %v", other, c)
		}
	}
}

// checkDeliveryCountIsKept requires that, with AutoRenew, no broker delivers an order again while it is the writer's.
func (c *preparedClaim) checkDeliveryCountIsKept(d *delivery) {
	next, isAcquired := c.g.acquisitions.after(d)
	if !c.g.autoRenews || !isAcquired {
		return
	}
	wasWriterAlive := next.at.Before(c.member.closed)
	couldAcknowledge := c.member.closed.Sub(c.learned) > settleDelay
	var when string
	switch {
	case wasWriterAlive && next.at.Before(c.decided):
		when = "while it was prepared"
	case c.verdict == txnsession.Committed && couldAcknowledge:
		when = "after its commit"
	case wasWriterAlive && c.returnsOrders() && !c.g.wasPolledBetween(d, next.at):
		when = "after its abort, instead of being returned by Poll"
	default:
		return
	}
	c.g.Errorf("delivery count incremented: %v, claimed by %v, was acquired by %s at %s, %s",
		d, c, next.by, next.at.UTC().Format(clockFormat), when)
}

// returnsOrders reports whether the writer's consumer must keep the orders for its next Poll. It need not after a
// timeout, since it may stop renewing before the coordinator aborts.
func (c *preparedClaim) returnsOrders() bool {
	return c.verdict == txnsession.Aborted && c.pace != committerForgets && !c.member.releasesOnAbort
}

// wasPolledBetween reports whether d's member has polled the order again, after d and by the given time.
func (g *shareGroup) wasPolledBetween(d *delivery, by time.Time) bool {
	return slices.ContainsFunc(g.deliveriesOf(d.order), func(other *delivery) bool {
		return other.member == d.member && other.poll > d.poll && !other.polled.After(by)
	})
}

// checkPrepareIsRejected requires that Prepare leaves a transaction with KIP-1289's acknowledgements open.
func (m *member) checkPrepareIsRejected(ctx context.Context, s *txnsession.Session) {
	_, err := s.Prepare(ctx)
	m.did("Prepare with KIP-1289", err)
	isRejected := errors.Is(err, txnsession.ErrState) && txnsession.NeverSent(err)
	if !isRejected || s.State() != txnsession.StateInTransaction {
		m.g.Errorf("not rejected: Prepare with %s in %s returned %v, in state %v", m.g.mechanism, m.name, err, s.State())
	}
}
