package calltest_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
)

func TestRandomDrops(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		d := newDice(seed, seen)
		g := newShareGroup(t, d, claimLog, pick[int32](d, 2, 3, 5))
		g.operator = newOperator(g)
		rounds := 1 + g.intN(3)
		for round := range rounds {
			first, end := g.orders*round/rounds, g.orders*(round+1)/rounds
			late := end - g.intN(end-first) // no member receives these before the operator's move
			g.placeOrdersBetween(first, late)
			g.restartInOutage()
			if g.oneIn(2) {
				g.newMember().handleSome()
			}
			g.placeOrdersBetween(late, end)
			if g.sometimes("move the offsets forward", 2) {
				g.operator.moveForward()
			}
		}
		g.newMember().sweep()
		g.committing.Wait()
		g.checkDrops(g.committedValues(billsTopic))
	})
}

// restartInOutage runs one or two members at a time, none of which finishes an order.
func (g *shareGroup) restartInOutage() {
	members := 1 + g.intN(2)
	for range 1 + g.intN(int(g.deliveryLimit)+2) {
		var running sync.WaitGroup
		for range members {
			running.Go(g.newMember().holdAndExit)
		}
		running.Wait()
	}
}

// holdAndExit polls, fails at its work, and is then stopped or killed.
func (m *member) holdAndExit() {
	ds := m.poll(6 * time.Second)
	if m.g.sometimes("rewind during an outage", 2) {
		m.rewind(ds)
		m.poll(time.Second)
	}
	testkit.Pause(pick(m.g.dice, 0, 0, time.Second, lockDuration+time.Second))
	if m.g.sometimes("die during an outage", 3) {
		m.dieNow()
		return
	}
	m.close()
}

// handleSome handles a few polls in any of the ways of TestRandomShares, and exits.
func (m *member) handleSome() {
	defer m.close()
	for range m.g.drawPolls() {
		m.handle(m.poll(6 * time.Second))
	}
}

// isRecovered reports whether the consumer has fetched the record itself, because the group had passed it.
func (d *delivery) isRecovered() bool { return d.DeliveryCount() > d.member.g.deliveryLimit }

// checkDrops requires that each order is finished once, unless the operator has skipped it.
func (g *shareGroup) checkDrops(bills map[string]int) {
	for _, order := range g.unfinishedOrders() {
		g.Errorf("never finished: order %d, after %v", order, g.deliveriesOf(order))
	}
	for order := range g.orders {
		ds := g.deliveriesOf(order)
		g.checkFinishedOnce(ds)
		g.operator.checkIsWithheld(order, ds)
		for _, d := range ds {
			g.checkBill(d, bills[d.bill])
			g.checkMarkIsFinal(d, ds)
			g.seen.note("a dropped order was committed", d.isRecovered() && d.isAckCommitted())
			g.seen.note("a dropped order was marked", d.isRecovered() && d.isFinished() && !d.isAckCommitted())
		}
	}
}

// checkMarkIsFinal requires that an order which was accepted or rejected outside a transaction is never taken for dropped.
func (g *shareGroup) checkMarkIsFinal(d *delivery, ds []*delivery) {
	isMarkSent := d.isFinished() && !d.isAckCommitted() && !d.mayHaveLostLock() && !d.mayHaveLostMark()
	comesBack := func(other *delivery) bool { return other.isRecovered() && other.polled.After(d.left) }
	if g.seen.note("an order was finished by a mark", isMarkSent) && slices.ContainsFunc(ds, comesBack) {
		g.Errorf("marked, and taken for dropped: %v", ds)
	}
}
