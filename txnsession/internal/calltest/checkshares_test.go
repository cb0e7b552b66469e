package calltest_test

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func (g *shareGroup) check(bills map[string]int) {
	for _, order := range g.unfinishedOrders() {
		g.checkDropIsReported(order)
	}
	for order := range g.orders {
		g.checkFinishedOnce(g.deliveriesOf(order))
	}
	g.checkPreparedClaims()
	g.checkRewinds()
	g.seen.note("Prepare found that another member was first", slices.ContainsFunc(g.members, func(m *member) bool { return m.wasSecond }))
	for _, m := range g.members {
		g.checkCorrectMemberIsLeftAlone(m)
		for _, d := range m.deliveries {
			g.checkBill(d, bills[d.bill])
			g.checkForgottenIsReported(d)
			g.checkContradictionIsReported(d)
			g.checkReleasedIsNotCommitted(d)
			g.checkLockIsKept(d)
		}
	}
}

func (g *shareGroup) deliveriesOf(order int) []*delivery {
	var ds []*delivery
	for _, m := range g.members {
		for _, d := range m.deliveries {
			if d.order == order {
				ds = append(ds, d)
			}
		}
	}
	return ds
}

func (g *shareGroup) unfinishedOrders() []int {
	var orders []int
	for order := range g.orders {
		if !slices.ContainsFunc(g.deliveriesOf(order), (*delivery).isFinished) && !g.operator.hasSkipped(order) {
			orders = append(orders, order)
		}
	}
	return orders
}

// isFinished reports whether the member takes the order to be done.
func (d *delivery) isFinished() bool {
	return d.isAckCommitted() || d.mark == kgo.AckAccept || d.mark == kgo.AckReject
}

// isForgotten reports whether the member has neither acknowledged nor rewound the record.
func (d *delivery) isForgotten() bool { return !d.wasAcknowledged() && d.rewound.IsZero() }

// wasAcknowledged includes the release that follows an error.
func (d *delivery) wasAcknowledged() bool { return d.isInTransaction || d.mark != 0 }

// mayHaveLostLock reports whether the lock may have expired while the member worked.
func (d *delivery) mayHaveLostLock() bool {
	g := d.member.g
	isRenewed := g.autoRenews && (g.mechanism != locksExpire || !d.isInTransaction)
	return !isRenewed && d.left.After(d.lockExpires.Add(-time.Second))
}

// mayHaveLostMark reports whether the member may have died before it sent the mark.
func (d *delivery) mayHaveLostMark() bool {
	return d.mark != 0 && d.member.hasDied && d.member.closed.Sub(d.left) < settleDelay
}

// wasReported looks back a minute, because a warning is not repeated sooner.
func (d *delivery) wasReported(message string, at time.Time) bool {
	return hasLineBetween(d.member.log.containing(message), at.Add(-time.Minute), time.Now())
}

// checkDropIsReported allows an order to stay unfinished only at the delivery limit, and without a claim log.
func (g *shareGroup) checkDropIsReported(order int) {
	isLast := func(d *delivery) bool { return d.DeliveryCount() >= g.deliveryLimit }
	isLastAndForgotten := func(d *delivery) bool { return isLast(d) && d.isForgotten() } // it has a check of its own
	hasReported := func(m *member) bool { return m.hasLogged(lastDeliveryMessage) }
	isReported := slices.ContainsFunc(g.deliveriesOf(order), isLastAndForgotten) || slices.ContainsFunc(g.members, hasReported)
	if g.mechanism == claimLog || !isReported {
		g.Errorf("never finished: order %d, after %v", order, g.deliveriesOf(order))
	}
}

// checkFinishedOnce allows a repetition only with a mark, which is processed at least once, and after a lost lock or mark.
func (g *shareGroup) checkFinishedOnce(ds []*delivery) {
	g.seen.note("an order was delivered again", len(ds) > 1)
	committed := slices.DeleteFunc(slices.Clone(ds), func(d *delivery) bool { return !d.isAckCommitted() })
	if len(committed) > 1 {
		g.Errorf("acknowledged in two committed transactions: %v", committed)
	}
	finished := slices.DeleteFunc(slices.Clone(ds), func(d *delivery) bool { return !d.isFinished() })
	mayBeRepeated := func(d *delivery) bool { return d.mayHaveLostLock() || d.mayHaveLostMark() }
	if len(finished) > 1 && !slices.ContainsFunc(finished, mayBeRepeated) {
		g.Errorf("finished twice: %v", finished)
	}
}

func (g *shareGroup) checkBill(d *delivery, visible int) {
	want := 0
	if d.isBilled.Load() {
		want = 1
	}
	if visible != want {
		g.Errorf("wrong verdict: %d bills are committed instead of %d for %v", visible, want, d)
	}
}

// reportDelay is how long a member may keep polling before it is told of a forgotten record.
func (g *shareGroup) reportDelay() time.Duration {
	if g.autoRenews {
		return 3 * time.Minute
	}
	return 2 * lockDuration
}

// checkForgottenIsReported leaves out a member that closes right after the record's Poll, as a correct one may. So
// may one that has acknowledged or rewound other records, as long as the record is locked.
func (g *shareGroup) checkForgottenIsReported(d *delivery) {
	m := d.member
	if !d.isForgotten() || m.polls == d.poll {
		return
	}
	if g.seen.note("a member closed before a report was due", m.closed.Sub(d.left) < g.reportDelay()) {
		if m.hasDied { // it has not called Close
			return
		}
		mayBeLockedAtClose := g.autoRenews || !m.closed.After(d.lockExpires)
		hasHandledOthers := slices.ContainsFunc(m.deliveries, func(other *delivery) bool { return !other.isForgotten() })
		mayBeInterruptedJob := mayBeLockedAtClose && hasHandledOthers
		isReported := d.wasReported(closeReleaseMessage, d.polled) || d.wasReported(expiredMessage, d.polled) || m.hasLogged(renewedMessage)
		if !isReported && !mayBeInterruptedJob {
			g.Errorf("forgotten in silence, and closed: %v", d)
		}
		return
	}
	isReported := d.wasReported(expiredMessage, d.polled)
	if g.seen.note("a forgotten record was renewed", g.autoRenews) {
		isReported = m.hasLogged(renewedMessage) // a consumer logs that only once
	}
	g.seen.note("the lock of a forgotten record expired", !g.autoRenews)
	if !isReported {
		g.Errorf("forgotten in silence (AutoRenew %v): %v", g.autoRenews, d)
	}
}

func (g *shareGroup) checkContradictionIsReported(d *delivery) {
	hadNoEffect := !d.contradicted.IsZero() && d.isFinished() && !d.mayHaveLostLock()
	if g.seen.note("a reject had no effect", hadNoEffect) && !d.wasReported(noEffectMessage, d.contradicted) {
		g.Errorf("ignored in silence (in a transaction %v): the reject of %v", d.isInTransaction, d)
	}
}

func (g *shareGroup) checkReleasedIsNotCommitted(d *delivery) {
	if g.seen.note("a record was released in its transaction", d.isReleased) && d.isBilled.Load() {
		g.Errorf("committed despite its release: %v", d)
	}
}

// checkLockIsKept requires that a record goes to nobody else while a member that keeps its lock works on it. Nor may
// the member's transaction fail, unless the member has released one of that transaction's records.
func (g *shareGroup) checkLockIsKept(d *delivery) {
	if d.mayHaveLostLock() {
		return
	}
	g.seen.note("a long job kept its lock", d.left.Sub(d.polled) > lockDuration)
	ds := g.deliveriesOf(d.order)
	for _, other := range ds {
		if other.polled.After(d.polled) && other.polled.Before(d.left.Add(-time.Second)) && d.member.closed.After(d.left) {
			g.Errorf("lock lost: %v, and meanwhile %v", d, other)
		}
	}
	hasLostSomeLock := func(m *member) bool { return slices.ContainsFunc(m.deliveries, (*delivery).mayHaveLostLock) }
	hasCause := d.hasFailedByRelease || slices.ContainsFunc(g.members, hasLostSomeLock)
	if d.hasFailedWithErr && !hasCause {
		g.Errorf("failure without a cause: the transaction of %v", d)
	}
}

func (g *shareGroup) checkCorrectMemberIsLeftAlone(m *member) {
	if !g.seen.note("a member made no mistake", !m.hasErred) {
		return
	}
	for _, message := range []string{expiredMessage, renewedMessage, closeReleaseMessage, noEffectMessage} {
		for _, line := range m.log.containing(message) {
			isAfterDeath := m.hasDied && !line.At.Before(m.closed)
			if !isAfterDeath {
				g.Errorf("false alarm: %s made no mistake, and logged %v", m.name, line)
			}
		}
	}
}
