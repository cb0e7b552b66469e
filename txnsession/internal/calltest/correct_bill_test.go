package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

var errRedeliver = errors.New("the member leaves the orders to their next delivery")

// handle works on the orders for a while, and then bills them. After SIGTERM it leaves them to Close.
func (b *biller) handle(ds []*delivery, job time.Duration) {
	if len(ds) == 0 || b.seen.note("SIGTERM interrupted a job", b.isInterruptedWithin(job)) {
		return
	}
	var orders []*shareconsumer.Record
	var bills []*kgo.Record
	for _, d := range ds {
		orders = append(orders, d.Record)
		bills = append(bills, copyOf(b.bills[d.order]))
	}
	if b.handsOff && !b.oneIn(4) {
		b.billAndHandOff(ds, orders, bills)
		b.hasAcknowledged.Store(true)
		return
	}
	if b.sometimes("defer a release", 2) {
		defer b.member.consumer.MarkAcks(kgo.AckRelease, orders...)
	}
	b.turns <- struct{}{}
	b.bill(orders, bills)
	<-b.turns
	b.hasAcknowledged.Store(true)
}

func (b *biller) isInterruptedWithin(d time.Duration) bool {
	select {
	case <-b.sigterm:
		return true
	case <-time.After(d):
		return false
	}
}

// bill commits the bills and finishes the orders, or gives the orders back.
func (b *biller) bill(orders []*shareconsumer.Record, bills []*kgo.Record) {
	marksAfterCommit := b.sometimes("mark after the commit", 3)
	isRedelivered := isAnyRedelivered(orders)
	a := b.newAttempt(bills)
	err := b.transact(b.reuseOr(b.limit(context.Background())), func(ctx context.Context, s *txnsession.Session) error {
		a.write(ctx, s)
		if b.sometimes("abort, and retry with the orders held", 4) {
			return errRollback
		}
		if !marksAfterCommit {
			if err := b.acknowledge(b.derive(ctx), s, orders); err != nil {
				return err
			}
		}
		if !isRedelivered && b.sometimes("abort, and give the orders back", 4) { // repeated releases would drop them
			return errRedeliver
		}
		if !marksAfterCommit && b.sometimes("Prepare before the commit", 2) {
			return b.prepareBeforeCommit(b.derive(ctx), s)
		}
		return nil
	})
	switch {
	case errors.Is(err, errRollback):
		b.bill(orders, a.forRetry())
	case errors.Is(err, errRedeliver):
		b.member.did(fmt.Sprint("gave back the orders of ", valuesOf(bills)), nil)
		wereReturnedByAbort := !marksAfterCommit
		if !wereReturnedByAbort || b.oneIn(2) {
			b.member.consumer.MarkAcks(kgo.AckRelease, orders...)
		}
	case b.member.succeeds(fmt.Sprint("the transaction of ", valuesOf(bills)), err):
		b.member.succeeds("producing", a.result())
		b.billed.Add(int32(len(bills)))
		if marksAfterCommit {
			b.member.consumer.MarkAcks(pick(b.dice, kgo.AckAccept, kgo.AckReject), orders...)
		}
	}
}

// acknowledge adds the orders to the transaction, in one call or several.
func (b *biller) acknowledge(ctx context.Context, s *txnsession.Session, orders []*shareconsumer.Record) error {
	consumer := b.member.consumer
	for chunk := range slices.Chunk(orders, 1+b.intN(5)) {
		var err error
		switch {
		case b.group.mechanism == claimLog && b.sometimes("AddShareAcks", 2):
			err = s.AddShareAcks(ctx, consumer.GroupMetadata(), rangesOf(chunk))
		case b.sometimes("reject in a transaction", 4):
			err = consumer.AcknowledgeTransactionally(ctx, s, shareconsumer.Reject(chunk...)...)
		default:
			err = consumer.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(chunk...)...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rangesOf accepts records of one topic, with one range for each run of consecutive offsets.
func rangesOf(records []*shareconsumer.Record) []txnsession.ShareAck {
	var acks []txnsession.ShareAck
	for _, r := range records {
		last := len(acks) - 1
		continuesRange := last >= 0 && acks[last].Partition == r.Partition && acks[last].Last+1 == r.Offset
		if continuesRange {
			acks[last].Last = r.Offset
			continue
		}
		acks = append(acks, txnsession.ShareAck{TopicID: r.TopicID, Partition: r.Partition, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept})
	}
	return acks
}
