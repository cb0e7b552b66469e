package calltest_test

import (
	"errors"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
)

// billAndHandOff is transact for a transaction that the member prepares.
func (m *member) billAndHandOff(ds []*delivery) {
	p := m.g.drawPlan()
	p.ending = m.g.drawEnding(p, true)
	c := m.beginClaim(p, ds, func() { noteBilled(ds) })
	err := m.billAndAcknowledge(c.session, ds)
	if err == nil {
		m.stall()
		err = c.prepare(m.patiently())
	}
	if errors.Is(err, shareconsumer.ErrDuplicate) {
		m.wasSecond = true
	}
	if err != nil {
		c.rollBack()
		m.releaseAfter(err, ds)
		return
	}
	c.handOff()
}

// stall lets the locks expire before Prepare, so that only the claim's validation prevents a second bill.
func (m *member) stall() {
	mayStall := !m.g.autoRenews && !m.isCareful
	if mayStall && m.g.oneIn(4) {
		m.did("stall before Prepare", nil)
		m.hasErred = true
		testkit.Pause(lockDuration + settleDelay)
	}
}

// standBy competes for the orders whose locks expire, until done is closed. The other members poll too rarely for that.
func (m *member) standBy(done <-chan struct{}) {
	defer m.close()
	m.isCareful = true
	wait := lockDuration // so that the others get the first deliveries
	for {
		select {
		case <-done:
			return
		case <-time.After(wait):
		}
		wait = 0
		m.handle(m.poll(settleDelay))
	}
}
