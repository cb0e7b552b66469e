// Command session shows a transaction that a share consumer and a producer share, and that another
// process commits.
//
//	go run ./examples/session                          on an in-process cluster
//	go run ./examples/session -brokers host:9092,...   on your cluster, Kafka 4.2 or later
//
// Read worker.go first. A worker polls orders, acknowledges them in the transaction of their
// shipments, and prepares that transaction. Then its process is killed. The committer in resume.go
// commits the transaction, and the worker's successor skips those orders and ships the others.
//
// Those two files contain the application code. demo.go kills the worker and verifies the
// result. This file creates topics with a random prefix, and deletes them at the end. The
// in-process cluster has none of the unreleased KIPs, so the same code runs on both clusters.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

func main() {
	brokers := flag.String("brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	var err error
	switch {
	case child.IsChild():
		err = childMain(ctx, flag.Arg(0), flag.Arg(1), flag.Arg(2))
	case flag.NArg() > 0:
		err = fmt.Errorf("unexpected argument %q: brokers go in -brokers", flag.Arg(0))
	default:
		err = run(ctx, *brokers, os.Stdout)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "session:", err)
		os.Exit(2)
	}
}

// run runs the demo. It returns an error if its output is wrong.
func run(ctx context.Context, brokers string, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*examplekit.Patience)
	defer cancel()
	if brokers == "" {
		embedded, err := txntest.Start()
		if err != nil {
			return err
		}
		defer embedded.Close()
		brokers = strings.Join(embedded.ListenAddrs(), ",")
	}
	dir, err := os.MkdirTemp("", "session")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	d, err := openDemo(ctx, brokers, examplekit.Unique("session"), dir, out)
	if err != nil {
		return err
	}
	defer d.close()
	if err := checkBrokers(ctx, d.nc); err != nil {
		return err
	}

	topics := []string{d.worker.orders, d.worker.shipments}
	if err := d.cluster.CreateTopics(ctx, 1, nil, topics...); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.cluster.DeleteTopics(context.WithoutCancel(ctx), topics...)) }()
	defer func() { err = errors.Join(err, d.cluster.DeleteTopics(context.WithoutCancel(ctx), d.worker.claims)) }()

	return d.show(ctx)
}

// checkBrokers returns an error if the cluster cannot have a claim log.
func checkBrokers(ctx context.Context, nc *netclient.Client) error {
	hasShareGroups, err := nc.Supports(ctx, netclient.ShareGroups)
	if err != nil {
		return err
	}
	hasTV2, err := nc.Supports(ctx, netclient.TransactionsV2)
	if err != nil {
		return err
	}
	if !hasShareGroups || !hasTV2 {
		return errors.New("this example needs Kafka 4.2 or later, with share groups and transaction.version 2")
	}
	return nil
}
