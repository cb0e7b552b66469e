package txnloop_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// demo is an embedded cluster with the topics in, out and dead. A service would call netclient.New
// instead, and take its context from signal.NotifyContext.
type demo struct {
	ctx     context.Context // canceled when the input is committed
	nc      *netclient.Client
	cluster *txntest.Cluster
	stop    func()
	left    atomic.Int64
}

// startDemo writes the input, each as "value" or "key=value".
func startDemo(input ...string) *demo {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "in", "out", "dead"))
	must(err)
	d := &demo{cluster: cluster}
	d.ctx, d.stop = context.WithCancel(context.Background())
	d.left.Store(int64(len(input)))
	d.nc, err = cluster.NewClient(netclient.WithHooks(d))
	must(err)
	cl, err := kgo.NewClient(cluster.Opts()...)
	must(err)
	defer cl.Close()
	for _, text := range input {
		r := &kgo.Record{Topic: "in", Value: []byte(text)}
		if key, value, ok := strings.Cut(text, "="); ok {
			r.Key, r.Value = []byte(key), []byte(value)
		}
		must(cl.ProduceSync(d.ctx, r).FirstErr())
	}
	return d
}

func (d *demo) OnLoopCommit(c txnloop.Commit) {
	if d.left.Add(-int64(c.Records)) == 0 {
		d.stop()
	}
}

// finish prints what a read_committed consumer sees, and shuts the cluster down.
func (d *demo) finish(topics ...string) {
	for _, topic := range topics {
		recs, err := d.cluster.ReadCommitted(context.Background(), topic)
		must(err)
		for _, r := range recs {
			fmt.Printf("%s: %s\n", topic, r.Value)
		}
	}
	d.nc.Close()
	d.cluster.Close()
}

func shout(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	tx.Produce(ctx, &kgo.Record{Topic: "out", Key: r.Key, Value: bytes.ToUpper(r.Value)}, nil)
	return nil
}

var demoGroup = txnloop.ConsumerGroup("demo", []string{"in"})

func Example() {
	d := startDemo("exactly", "once")
	defer d.finish("out")
	ctx, nc := d.ctx, d.nc

	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("shouters", []string{"in"}),
		func(ctx context.Context, tx *txnloop.Tx, words []*kgo.Record) error {
			for _, w := range words {
				tx.Produce(ctx, &kgo.Record{Topic: "out", Value: bytes.ToUpper(w.Value)}, nil)
			}
			return nil
		})
	must(err)
	err = loop.Run(ctx)
	must(err)
	// Output:
	// out: EXACTLY
	// out: ONCE
}

func ExampleTx_Reject() {
	d := startDemo("1", "two", "3")
	defer d.finish("out", "dead")

	loop, err := txnloop.New(d.nc, demoGroup, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		n, err := strconv.Atoi(string(r.Value))
		if err != nil {
			tx.Reject(r, err)
			return nil
		}
		tx.Produce(ctx, &kgo.Record{Topic: "out", Value: fmt.Append(nil, 2*n)}, nil)
		return nil
	}), txnloop.DeadLetters("dead"))
	must(err)
	must(loop.Run(d.ctx))
	// Output:
	// out: 2
	// out: 6
	// dead: two
}

func ExampleRetriable() {
	d := startDemo("patience")
	defer d.finish("out", "dead")

	attempts := 0
	loop, err := txnloop.New(d.nc, demoGroup, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if attempts++; attempts < 4 {
			return txnloop.Retriable(errors.New("the database is down"))
		}
		return shout(ctx, tx, r)
	}), txnloop.DeadLetters("dead"))
	must(err)
	must(loop.Run(d.ctx))
	fmt.Println("retries:", loop.Stats().Retries)
	// Output:
	// retries: 3
	// out: PATIENCE
}

// The handler stores its highest offset. If it did so in the probe, it would skip the first record.
func ExampleTx_IsProbe() {
	d := startDemo("locked", "free")
	defer d.finish()

	applied, isLocked := int64(-1), true
	loop, err := txnloop.New(d.nc, demoGroup, txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		switch {
		case r.Offset <= applied:
		case string(r.Value) == "locked" && isLocked:
			return errors.New("lock wait timeout")
		case tx.IsProbe(): // check that the write would succeed, and roll it back
			fmt.Printf("probed %s\n", r.Value)
			isLocked = false
		default:
			fmt.Printf("applied %s\n", r.Value)
			applied = r.Offset
		}
		return nil
	}), txnloop.ProbeAhead(), txnloop.RetryFor(0))
	must(err)
	must(loop.Run(d.ctx))
	// Output:
	// probed free
	// applied locked
	// applied free
}

// The first record of key a finishes last, and is still committed in its place.
func ExampleConcurrency() {
	d := startDemo("a=slow", "b=quick", "a=waits")
	defer d.finish("out")

	quick, quickIsDone := context.WithCancel(context.Background())
	defer quickIsDone()
	loop, err := txnloop.New(d.nc, demoGroup, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		switch string(r.Value) {
		case "slow":
			<-quick.Done()
		case "quick":
			quickIsDone()
		}
		return shout(ctx, tx, r)
	}), txnloop.Concurrency(256))
	must(err)
	must(loop.Run(d.ctx))
	// Output:
	// out: SLOW
	// out: QUICK
	// out: WAITS
}

func ExampleLoop_Pause() {
	d := startDemo("later")
	defer d.finish("out")

	loop, err := txnloop.New(d.nc, demoGroup, txnloop.Each(shout))
	must(err)
	loop.Pause()
	var running sync.WaitGroup
	running.Go(func() { must(loop.Run(d.ctx)) })
	fmt.Println("paused:", loop.Status().Paused, "records:", loop.Stats().Records)
	loop.Resume()
	running.Wait()
	// Output:
	// paused: true records: 0
	// out: LATER
}

func ExampleLoop_Status() {
	d := startDemo("order")
	defer d.finish()

	var loop *txnloop.Loop
	loop, err := txnloop.New(d.nc, demoGroup, func(context.Context, *txnloop.Tx, []*kgo.Record) error {
		status := loop.Status() // in a service, an HTTP handler or a metrics collector calls it
		if status.Err == nil {
			return errors.New("the database is down")
		}
		p := status.Partitions[0]
		fmt.Println("ready:", status.Ready, "lag:", p.Lag, "blocked:", !p.BlockedSince.IsZero())
		fmt.Println(status.Err)
		return nil
	})
	must(err)
	must(loop.Run(d.ctx))
	// Output:
	// ready: true lag: 1 blocked: true
	// offset 0 of partition 0 of topic "in": the database is down
}

func ExampleShareGroup() {
	d := startDemo("shared")
	defer d.finish("out")

	loop, err := txnloop.New(d.nc, txnloop.ShareGroup("shouters", []string{"in"}), txnloop.Each(shout))
	must(err)
	must(loop.Run(d.ctx))
	// Output:
	// out: SHARED
}
