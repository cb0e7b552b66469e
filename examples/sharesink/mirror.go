package main

import (
	"context"
	"errors"
	"fmt"
	"math/big"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// mirror copies the orders of one topic into another, with any number of workers.
type mirror struct {
	name        string // of the share group, and the prefix of the transactional IDs
	input       string
	output      string
	deadLetters string // the topic of the records that cannot be read
	claims      string // the topic of the claim log
}

// configure returns the configuration of the workers. It reports whether the
// cluster can copy exactly once.
func (m *mirror) configure(ctx context.Context, nc *netclient.Client) (cfg sharesink.Config, exact bool, err error) {
	if exact, err = nc.Supports(ctx, netclient.TransactionsV2); err != nil {
		return cfg, false, err
	}
	props := map[string]string{
		"name": m.name, "share.group.id": m.name, "topics": m.input, "claim.log": m.claims,
		"errors.deadletterqueue.topic.name":  m.deadLetters,
		"commit.interval.ms":                 "100",
		"consumer.override.max.poll.records": "40",
	}
	if exact {
		props["processing.guarantee"] = "exactly_once"
		// A worker that takes another one's place has the same prefix, and so
		// aborts the transaction that the other one has left open.
		props["transactional.id.prefix"] = m.name
	}
	cfg, err = sharesink.ParseConfig(map[string]string{
		"consumer.group.protocol":           "share",
		"task.shutdown.graceful.timeout.ms": "2000",
	}, props)
	return cfg, exact, err
}

// work runs a worker until ctx is done.
func work(ctx context.Context, nc *netclient.Client, cfg sharesink.Config, newTask func() sharesink.Task) error {
	w, err := sharesink.New(nc, cfg, newTask)
	if err != nil {
		return err
	}
	return w.Run(ctx)
}

// task copies orders: a price becomes a number of cents.
type task struct {
	output string
	tc     sharesink.TaskContext
}

func (t *task) Start(_ context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	return nil
}

// Put copies the orders that it can read. The worker commits the copies together
// with the acknowledgements, and writes the others to the dead letter topic.
func (t *task) Put(ctx context.Context, rs []*shareconsumer.Record) error {
	unreadable := make(sharesink.RecordErrors)
	for _, r := range rs {
		value, err := cents(string(r.Value))
		if err != nil {
			unreadable[r] = err
			continue
		}
		t.tc.Produce(ctx, &kgo.Record{Topic: t.output, Key: r.Key, Value: []byte(value)}, nil)
	}
	return unreadable
}

func (t *task) Stop(context.Context) error { return nil }

var errNotAPrice = errors.New("not a price")

// cents converts a price to cents.
func cents(price string) (string, error) {
	n, ok := new(big.Rat).SetString(price)
	if !ok {
		return "", fmt.Errorf("%q is %w", price, errNotAPrice)
	}
	n.Mul(n, big.NewRat(100, 1))
	if !n.IsInt() {
		return "", fmt.Errorf("%q has a fraction of a cent", price)
	}
	return n.Num().String(), nil
}
