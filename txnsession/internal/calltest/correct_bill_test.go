package calltest_test

import (
	"cmp"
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
	if b.hasTimeForRetry(ds) && b.sometimes("rewind after the job has failed", 5) {
		b.member.rewind(ds)
		return
	}
	orders := batchOf(ds).Records
	var bills []*kgo.Record
	for _, d := range ds {
		bills = append(bills, copyOf(b.bills[d.order]))
	}
	if b.sometimes("defer a rewind", 2) {
		defer b.member.rewind(ds)
	}
	if b.handsOff && !b.oneIn(4) {
		b.billAndHandOff(ds, orders, bills)
		b.hasAcknowledged.Store(true)
		return
	}
	if b.sometimes("defer a release", 2) {
		defer b.mark(kgo.AckRelease, ds)
	}
	b.turns <- struct{}{}
	b.bill(ds, bills)
	<-b.turns
	b.hasAcknowledged.Store(true)
}

// hasTimeForRetry reports whether the locks last for another job. A rewind does not extend them.
func (b *biller) hasTimeForRetry(ds []*delivery) bool {
	expiresSoon := func(d *delivery) bool { return time.Until(d.lockExpires) < lockDuration*2/3 }
	return b.group.autoRenews || !slices.ContainsFunc(ds, expiresSoon)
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
func (b *biller) bill(ds []*delivery, bills []*kgo.Record) {
	orders := batchOf(ds).Records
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
			noteInTransaction(ds)
			b.member.mayRewind("rewind in a transaction", ds)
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
		b.bill(ds, a.forRetry())
	case errors.Is(err, errRedeliver):
		b.member.did(fmt.Sprint("gave back the orders of ", valuesOf(bills)), nil)
		wereReturnedByAbort := !marksAfterCommit
		switch {
		case b.hasTimeForRetry(ds) && b.sometimes("rewind after an abort", 2):
			b.member.rewind(ds)
		case !wereReturnedByAbort || b.oneIn(2):
			b.mark(kgo.AckRelease, ds)
		}
	case b.member.succeeds(fmt.Sprint("the transaction of ", valuesOf(bills)), err):
		b.member.succeeds("producing", a.result())
		b.noteBilled(ds)
		if marksAfterCommit {
			b.mark(pick(b.dice, kgo.AckAccept, kgo.AckReject), ds)
		}
	}
}

func (b *biller) noteBilled(ds []*delivery) {
	noteBilled(ds)
	b.billed.Add(int32(len(ds)))
}

func (b *biller) mark(status kgo.AckStatus, ds []*delivery) {
	for _, d := range ds {
		d.mark = cmp.Or(d.mark, status)
	}
	b.member.consumer.MarkAcks(status, batchOf(ds).Records...)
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
