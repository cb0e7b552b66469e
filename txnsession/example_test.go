package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Two records are committed together.
func Example() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	session, err := txnsession.New(nc, "orders-0")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer session.Close(ctx)
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer orders.Close(ctx)

	if err := session.Initialize(ctx); err != nil {
		fmt.Println(err)
		return
	}
	if err := session.Begin(ctx); err != nil {
		fmt.Println(err)
		return
	}
	orders.Produce(ctx, kgo.StringRecord("two coffees"), nil)
	orders.Produce(ctx, kgo.StringRecord("one cake"), nil)
	if err := session.Commit(ctx); err != nil {
		fmt.Println(err)
		return
	}
	records, err := cluster.ReadCommitted(ctx, "orders")
	fmt.Println(len(records), err)
	// Output: 2 <nil>
}

// Two producers write in one transaction, which the session owns.
func ExampleSession() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	session, err := txnsession.New(nc, "shop-0")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer session.Close(ctx)
	placed, err1 := producer.New(session, kgo.DefaultProduceTopic("orders"))
	paid, err2 := producer.New(session, kgo.DefaultProduceTopic("payments"))
	if err := errors.Join(err1, err2, session.Initialize(ctx), session.Begin(ctx)); err != nil {
		fmt.Println(err)
		return
	}
	placed.Produce(ctx, kgo.StringRecord("order 1"), nil)
	paid.Produce(ctx, kgo.StringRecord("payment of order 1"), nil)
	fmt.Println("commit:", session.Commit(ctx))
	fmt.Println("state:", session.State())
	// Output:
	// commit: <nil>
	// state: ready
}

// A writer prepares a transaction and stores its identity as text. A committer,
// usually another process, ends it without a producer.
func ExampleCommitter() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	stored, err := prepareOrder(ctx, nc)
	if err != nil {
		fmt.Println(err)
		return
	}

	prepared, err := txnsession.ParsePreparedTxn(stored)
	if err != nil {
		fmt.Println(err)
		return
	}
	committer, err := txnsession.NewCommitter(nc)
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, r := range committer.Commit(ctx, []txnsession.PreparedTxn{prepared}) {
		fmt.Println(r.Txn.TransactionalID, r.Status, r.Err)
	}
	// Output: shop-0 committed <nil>
}

// A committer that has only the transactional ID, producer ID and epoch of a prepared
// transaction commits it. If you can store the whole PreparedTxn, prefer ResumePrepared.
func ExampleResume() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	stored, err := prepareOrder(ctx, nc) // the writer, usually another process
	if err != nil {
		fmt.Println(err)
		return
	}
	txn, err := txnsession.ParsePreparedTxn(stored)
	if err != nil {
		fmt.Println(err)
		return
	}

	session, err := txnsession.Resume(nc, txn.TransactionalID, txn.ProducerID, txn.ProducerEpoch)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer session.Close(ctx)
	fmt.Println("state:", session.State())
	fmt.Println("commit:", session.Commit(ctx))
	records, err := cluster.ReadCommitted(ctx, "orders")
	fmt.Println("visible:", len(records), err)
	// Output:
	// state: prepared
	// commit: <nil>
	// visible: 1 <nil>
}

func prepareOrder(ctx context.Context, nc *netclient.Client) (stored string, err error) {
	p, err := producer.NewTransactional(nc, "shop-0", kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return "", err
	}
	defer p.Close(ctx) // leaves a prepared transaction alone
	if err := errors.Join(p.Initialize(ctx), p.Begin(ctx)); err != nil {
		return "", err
	}
	p.Produce(ctx, kgo.StringRecord("order 1"), nil)
	prepared, err := p.Prepare(ctx)
	return prepared.String(), err
}

// The context expires before the coordinator responds to a commit. Calling Commit again
// resolves the outcome and cannot commit twice.
func ExampleIsOutcomeUnknown() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	p, err := producer.NewTransactional(nc, "shop-0", kgo.DefaultProduceTopic("orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer p.Close(ctx)
	if err := errors.Join(p.Initialize(ctx), p.Begin(ctx)); err != nil {
		fmt.Println(err)
		return
	}
	if err := p.ProduceSync(ctx, kgo.StringRecord("order 1")).FirstErr(); err != nil {
		fmt.Println(err)
		return
	}

	held := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: -1, Action: txntest.Delay})
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err = p.Commit(short)
	held.Remove()
	fmt.Println("unknown:", txnsession.IsOutcomeUnknown(err))
	if txnsession.IsOutcomeUnknown(err) {
		err = p.Commit(ctx)
	}
	fmt.Println("commit:", err)
	// Output:
	// unknown: true
	// commit: <nil>
}

// shop starts an in-process cluster and a client for it.
func shop(opts ...txntest.Opt) (*txntest.Cluster, *netclient.Client, error) {
	cluster, err := txntest.Start(append(opts, txntest.SeedTopics(1, "orders", "payments"))...)
	if err != nil {
		return nil, nil, err
	}
	nc, err := cluster.NewClient()
	if err != nil {
		cluster.Close()
	}
	return cluster, nc, err
}
