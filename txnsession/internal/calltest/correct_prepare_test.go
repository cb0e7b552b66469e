package calltest_test

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// billAndHandOff prepares the bills and the orders' claim. If the transaction is aborted, a later Poll returns the orders.
func (b *biller) billAndHandOff(ds []*delivery, orders []*shareconsumer.Record, bills []*kgo.Record) {
	b.writing <- struct{}{}
	defer func() { <-b.writing }()
	m := b.member
	p := b.drawCorrectPlan(orders)
	if p.writer == writerDies { // a mark that is lost with its member would cause a second bill
		results, err := m.consumer.FlushAcks(m.patiently())
		m.succeeds("FlushAcks", err)
		m.succeeds("the marks", results.FirstErr())
	}
	ctx := b.reuseOr(b.limit(context.Background()))
	c := m.beginClaim(p, ds, func() { b.noteBilled(ds) })
	a := b.newAttempt(bills)
	a.write(ctx, c.session)
	isPrepared := m.succeeds("acknowledging", b.acknowledge(b.derive(ctx), c.session, orders)) &&
		m.succeeds("Prepare", c.prepare(b.derive(ctx)))
	if !isPrepared {
		c.rollBack()
		return
	}
	m.succeeds("producing", a.result())
	noteInTransaction(ds)
	c.handOff()
}

// drawCorrectPlan returns a plan that keeps the orders below the delivery limit, and bills none of them twice.
func (b *biller) drawCorrectPlan(orders []*shareconsumer.Record) plan {
	p := b.group.drawPlan()
	if p.writer == writerDies && b.hasWorkers.Load() { // a worker could be between its commit and its marks
		p.writer = writerLeaves
	}
	outlastsLocks := p.pace == committerIsSlow || p.pace == committerForgets
	if outlastsLocks && !b.group.autoRenews {
		p.pace = committerIsQuick
	}
	mayAbort := !isAnyRedelivered(orders)
	if p.pace == committerForgets && !mayAbort {
		p.pace = committerIsSlow
	}
	p.ending = b.group.drawEnding(p, mayAbort)
	return p
}

func isAnyRedelivered(orders []*shareconsumer.Record) bool {
	return slices.ContainsFunc(orders, func(r *shareconsumer.Record) bool { return r.DeliveryCount() > 1 })
}

// pollUntilSettled keeps the consumer busy until it knows the verdicts of the transactions that it has left.
func (b *biller) pollUntilSettled() {
	b.workers.Wait()
	b.handsOff = false
	for !b.member.hasDied && b.member.hasUnsettledClaim() {
		b.handle(b.member.poll(settleDelay+time.Second), 0)
	}
}

// prepareBeforeCommit calls Prepare in a transaction with acknowledgements that its writer, or Pool.Do, then commits.
func (b *biller) prepareBeforeCommit(ctx context.Context, s *txnsession.Session) error {
	hasClaimLog := b.group.mechanism == claimLog
	if b.seen.note("Prepare was rejected with KIP-1289", !hasClaimLog) {
		b.member.checkPrepareIsRejected(ctx, s)
		return nil
	}
	_, err := s.Prepare(ctx)
	return err
}
