package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// perTxn is how many records a transaction has.
const perTxn = 3

// write writes n transactions, prepares them and stores their identities in file, as a
// checkpoint would. It prepares one more, which it never stores. It commits none of them: a
// committer in another process does that.
func write(ctx context.Context, nc *netclient.Client, topic, prefix, file string, n int) error {
	prepared := make([]txnsession.PreparedTxn, n+1)
	writers, wctx := errgroup.WithContext(ctx)
	writers.SetLimit(32)
	for i := range prepared {
		writers.Go(func() (err error) {
			prepared[i], err = prepare(wctx, nc, topic, prefix, i)
			return err
		})
	}
	if err := writers.Wait(); err != nil {
		return err
	}
	return store(file, prepared[:n])
}

// prepare writes and prepares the i-th transaction.
func prepare(ctx context.Context, nc *netclient.Client, topic, prefix string, i int) (txnsession.PreparedTxn, error) {
	var none txnsession.PreparedTxn
	// If the transaction times out before a committer runs, that committer has to redo it.
	s, err := txnsession.New(nc, fmt.Sprintf("%s-%d", prefix, i), txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return none, err
	}
	p, err := producer.New(s, kgo.DefaultProduceTopic(topic))
	if err != nil {
		return none, err
	}
	if err := s.Initialize(ctx); err != nil {
		return none, err
	}
	if err := s.Begin(ctx); err != nil {
		return none, err
	}
	for j := range perTxn {
		// Prepare returns the error of a record that could not be written.
		p.Produce(ctx, kgo.StringRecord(valueOf(i, j)), nil)
	}
	// When Prepare returns, the brokers have all records. The coordinator is not notified: it
	// waits for a commit or abort from any client that knows the transaction's identity.
	return s.Prepare(ctx)
}

func valueOf(txn, record int) string { return fmt.Sprintf("%d/%d", txn, record) }

// store writes a line for each transaction and returns once they are on disk. It replaces
// the file atomically, because the file is the only way to find the records of an aborted transaction.
func store(name string, prepared []txnsession.PreparedTxn) error {
	f, err := os.Create(name + ".new")
	if err != nil {
		return err
	}
	for _, p := range prepared {
		if _, err := fmt.Fprintln(f, p); err != nil {
			_ = f.Close()
			return err
		}
	}
	if err := f.Sync(); err != nil {
		_ = f.Close()
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}
