package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// bank records each transfer both in Kafka and in the journal. Its process may die at any
// moment.
type bank struct {
	id       string // the transactional ID, the same in each process
	topic    string
	journal  string // the name of the file
	twoPhase bool   // use transactions without a timeout (KIP-939)
	logf     func(format string, args ...any)
	after    func(step, transfer int) // called after each step; the example dies there

	nc       *netclient.Client
	session  *txnsession.Session
	producer *producer.Producer
}

// The steps of a transfer.
const (
	prepared = iota + 1 // Kafka can commit it
	decided             // it is in the journal and must be committed
)

// work recovers what an earlier process left unfinished, and then makes the remaining
// transfers up to upTo.
func (b *bank) work(ctx context.Context, brokers []string, upTo int) (err error) {
	if b.nc, err = netclient.New(kgo.SeedBrokers(brokers...)); err != nil {
		return err
	}
	defer b.nc.Close()
	journal, err := readJournal(b.journal)
	if err != nil {
		return err
	}
	var last entry
	isAborted := false
	if len(journal) > 0 {
		last = journal[len(journal)-1]
		err := b.finish(ctx, last)
		isAborted = txnsession.IsNotCommitted(err) // as at its timeout
		if err != nil && !isAborted {
			return err
		}
	}
	if err := b.start(ctx); err != nil {
		return err
	}
	if isAborted {
		b.logf("bank: redoing transfer %d, which Kafka has aborted", last.Transfer)
		redo := func() error { return producer.Redo(ctx, b.session, last.Txn) }
		if err := b.transfer(ctx, last.Transfer, redo); err != nil {
			return fmt.Errorf("redoing transfer %d: %w", last.Transfer, err)
		}
	}
	for n := last.Transfer + 1; n <= upTo; n++ {
		write := func() error { return b.producer.ProduceSync(ctx, kgo.StringRecord(strconv.Itoa(n))).FirstErr() }
		if err := b.transfer(ctx, n, write); err != nil {
			return fmt.Errorf("transfer %d: %w", n, err)
		}
	}
	return errors.Join(b.producer.Close(ctx), b.session.Close(ctx))
}

// finish commits the transaction of the last transfer in the journal. If it is committed
// already, that is a success too.
func (b *bank) finish(ctx context.Context, e entry) error {
	s, err := txnsession.ResumePrepared(b.nc, e.Txn)
	if err != nil {
		return err
	}
	defer s.Close(ctx)
	err = s.Commit(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		err = s.Commit(ctx)
	}
	if err != nil {
		return fmt.Errorf("committing transfer %d: %w", e.Transfer, err)
	}
	out, err := s.Outcome(ctx)
	if err != nil {
		return err
	}
	b.logf("bank: recovering transfer %d, the last in the journal: %s", e.Transfer, out.Verdict)
	return nil
}

// start takes over the transactional ID. This aborts what an earlier process
// has prepared and not entered in the journal, so it must come after finish. (On a
// cluster with netclient.KeepPrepared, InitializeKeepPrepared and then Complete with
// the last entry do the work of both.)
func (b *bank) start(ctx context.Context) (err error) {
	limit := txnsession.TransactionTimeout(10 * time.Minute)
	if b.twoPhase {
		limit = txnsession.TwoPhaseCommit()
	}
	if b.session, err = txnsession.New(b.nc, b.id, limit); err != nil {
		return err
	}
	if b.producer, err = producer.New(b.session, kgo.DefaultProduceTopic(b.topic)); err != nil {
		return err
	}
	return b.session.Initialize(ctx)
}

// transfer makes one transfer in both places. write adds its record to the open transaction.
func (b *bank) transfer(ctx context.Context, n int, write func() error) error {
	if err := b.session.Begin(ctx); err != nil {
		return err
	}
	if err := write(); err != nil {
		return errors.Join(err, b.session.Abort(ctx))
	}

	// Phase one. From here on Kafka can commit, even if this process is killed.
	txn, err := b.session.Prepare(ctx)
	if err != nil {
		return errors.Join(err, b.session.Abort(ctx))
	}
	b.after(prepared, n)

	// With the entry in the journal, the transfer is decided.
	if err := appendJournal(b.journal, entry{Transfer: n, Txn: txn}); err != nil {
		// The entry may or may not be on disk. Only the next process can tell.
		return err
	}
	b.after(decided, n)

	// Phase two.
	err = b.session.Commit(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		err = b.session.Commit(ctx)
	}
	if err == nil {
		b.logf("bank: transfer %d is in the journal and in Kafka", n)
	}
	return err
}
