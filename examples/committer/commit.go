package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// commit commits the transactions that write has stored in file, and aborts those
// of the same prefix that were prepared and never stored. It runs in a process of
// its own, which has neither a producer nor the writer's sessions.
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
	if err := results.FirstErr(); err != nil {
		// If an outcome is unknown or a commit was not tried, run this again: a
		// transaction that is committed already is a success. If a transaction was
		// aborted, its records are lost, and an operator must be alerted.
		return err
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
