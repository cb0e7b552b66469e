package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// commit commits the transactions that write has stored in file, and redoes those that Kafka
// has aborted. It aborts those of the same prefix that were prepared and never stored. It runs
// in a process of its own, without the writer's sessions or input. Only one may run at a time.
func commit(ctx context.Context, brokers []string, prefix, file string, out io.Writer) error {
	prepared, err := load(file)
	if err != nil {
		return err
	}
	nc, err := netclient.New(kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	committer, err := txnsession.NewCommitter(nc)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	began := time.Now()
	results := committer.Commit(ctx, prepared)
	took := time.Since(began)
	committed := 0
	for _, r := range results {
		if r.Status == txnsession.WasCommitted {
			committed++
		}
	}
	fmt.Fprintf(out, "committer %d: committed %d of the %d stored transactions in %v\n", os.Getpid(), committed, len(prepared), took.Round(time.Millisecond))
	var errs error
	for i, r := range results {
		err := r.Err
		if r.Status == txnsession.WasAborted { // as at its timeout
			fmt.Fprintf(out, "committer %d: redoing the aborted transaction of %s\n", os.Getpid(), r.Txn.TransactionalID)
			err = redo(ctx, nc, fmt.Sprintf("%s-redo-%d", prefix, i), r.Txn, func(redone txnsession.PreparedTxn) error {
				prepared[i] = redone
				return store(file, prepared)
			})
		}
		errs = errors.Join(errs, err)
	}
	if errs != nil {
		// Run this again: a transaction that is committed already is a success.
		return errs
	}

	// A transaction that was prepared and never stored belongs to no checkpoint.
	left, err := committer.Leftovers(ctx, prefix+"-")
	if err != nil {
		return err
	}
	aborted := committer.AbortLeftovers(ctx, left)
	fmt.Fprintf(out, "committer %d: aborted the transactions that were never stored: %d\n", os.Getpid(), len(left))
	return aborted.FirstErr()
}

// redo copies the records of an aborted transaction into a new one, and commits that. It saves
// the copy first: after a crash, the next committer would otherwise make a second one.
func redo(ctx context.Context, nc *netclient.Client, id string, aborted txnsession.PreparedTxn, save func(txnsession.PreparedTxn) error) error {
	s, err := txnsession.New(nc, id)
	if err != nil {
		return err
	}
	defer s.Close(ctx) // aborts the copy unless it is prepared
	if err := s.Initialize(ctx); err != nil {
		return err
	}
	if err := s.Begin(ctx); err != nil {
		return err
	}
	if err := producer.Redo(ctx, s, aborted); err != nil {
		return err
	}
	redone, err := s.Prepare(ctx)
	if err != nil {
		return err
	}
	if err := save(redone); err != nil {
		return err
	}
	return s.Commit(ctx)
}

// load reads the file that store has written.
func load(name string) ([]txnsession.PreparedTxn, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var all []txnsession.PreparedTxn
	scan := bufio.NewScanner(f)
	for scan.Scan() {
		p, err := txnsession.ParsePreparedTxn(scan.Text())
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, scan.Err()
}
