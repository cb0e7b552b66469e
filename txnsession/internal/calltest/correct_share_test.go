package calltest_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
)

func TestCorrectShares(t *testing.T) {
	runSeeds(t, correctSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callRewind, callConsumerErr, callPoolErr)
		d := newDice(seed, seen)
		g := newShareGroup(t, d, pick(d, mechanisms...), highLimit)
		b := &billing{program: newProgram(g.scene, 100*time.Millisecond), group: g}
		b.awaitsAborts = true // an order cannot be released while it is in a transaction
		b.bills = b.newRecords(g.orders, billsTopic)
		if g.handsOff {
			b.addLatency(g.committer)
		}
		var running sync.WaitGroup
		for range 1 + g.intN(3) {
			running.Go(b.newBiller().run)
		}
		running.Go(g.placeOrders)
		running.Wait()
		b.newBiller().sweep()
		if g.handsOff {
			g.committing.Wait()
			g.committer.exit()
		}
		b.checkOutput(billsTopic)
		g.checkPreparedClaims()
		g.checkRewinds()
	})
}

// billing is a correct program whose processes share the orders, and write one bill for each.
type billing struct {
	*program
	group  *shareGroup
	bills  []*kgo.Record // by order; only copies are produced
	billed atomic.Int32
}

// biller is a member that makes no mistake. It polls in one goroutine, and handles each batch there or in a worker.
type biller struct {
	*billing
	member   *member
	transact transactor
	turns    chan struct{} // has an element for each session that is in use
	writing  chan struct{} // has an element while the member writes or awaits a transaction that it hands off
	handsOff bool

	hasWorkers      atomic.Bool
	workers         sync.WaitGroup
	sigterm         chan struct{}
	hasAcknowledged atomic.Bool
}

func (b *billing) newBiller() *biller {
	m := b.group.newMemberWith(b.latency)
	m.mustBeQuiet = true
	b.addLatency(m.process)
	sessions := 1
	transact := b.inSession(m.session)
	if b.oneIn(2) {
		sessions = 2
		transact = b.inPool(m.newPool(m.name, sessions))
	}
	return &biller{
		billing: b, member: m, transact: transact,
		turns: make(chan struct{}, sessions), writing: make(chan struct{}, 1), sigterm: make(chan struct{}),
	}
}

// run handles a few polls, and exits.
func (b *biller) run() {
	defer b.exit()
	b.handsOff = b.group.handsOff
	b.hasWorkers.Store(b.oneIn(2))
	for range b.group.drawPolls() {
		ds := b.member.poll(3 * time.Second)
		job := b.drawJob()
		if b.hasWorkers.Load() {
			b.workers.Go(func() { b.handle(ds, job) })
		} else {
			b.handle(ds, job)
		}
	}
	if b.group.autoRenews && b.sometimes("keep polling during jobs of minutes", 4) {
		b.pollDuringLongJobs()
	}
	if b.handsOff && !b.oneIn(3) {
		b.pollUntilSettled()
	}
	// Close warns a member that leaves records behind and has never acknowledged one: it may not know that it must.
	if b.hasAcknowledged.Load() && b.oneIn(2) {
		close(b.sigterm)
	}
	b.workers.Wait()
}

func (b *biller) exit() {
	if !b.member.hasDied {
		b.member.noteClosed()
		b.member.exit()
		b.member.checkConsumerErr(shareconsumer.ErrClosed)
	}
}

// drawJob returns how long the work on a batch takes.
func (b *biller) drawJob() time.Duration {
	if b.group.autoRenews && b.sometimes("work for longer than a lock lasts", 3) {
		return lockDuration + 2*time.Second
	}
	return pick(b.dice, 0, 0, 10*time.Millisecond, 2*time.Second)
}

// pollDuringLongJobs may get one warning, because the consumer cannot tell such a job from a forgotten record.
func (b *biller) pollDuringLongJobs() {
	const job = 200 * time.Second // long enough for a warning that repeats to do so
	ds := b.member.poll(time.Second)
	if len(ds) == 0 {
		return
	}
	b.member.allowedWarning = renewedMessage
	b.hasWorkers.Store(true)
	b.workers.Go(func() { b.handle(ds, job) })
	for end := time.Now().Add(job); time.Now().Before(end); {
		b.handle(b.member.poll(time.Until(end)), 0)
	}
}

// sweep bills the orders that the other members have left.
func (b *biller) sweep() {
	defer b.exit()
	b.member.isCareful = true
	isDone := func() bool { return int(b.billed.Load()) >= len(b.bills) || b.Failed() }
	for end := time.Now().Add(shareTimeout + preparedTimeout); time.Now().Before(end) && !isDone(); {
		b.handle(b.member.poll(time.Until(end)), 0)
	}
	b.handle(b.member.poll(time.Second), 0) // a billed order must not be delivered again
}
