package txnlooptest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

// Call shows what a loop would commit: the handler's output, and the records that it has rejected.
func Example() {
	ctx := context.Background() // in a test, t.Context()
	handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		n, err := strconv.Atoi(string(r.Value))
		if err != nil {
			tx.Reject(r, err)
			return nil
		}
		tx.Produce(ctx, &kgo.Record{Topic: "doubled", Value: fmt.Append(nil, 2*n)}, nil)
		return nil
	})

	result, err := txnlooptest.Call(ctx, handler, kgo.StringRecord("21"), kgo.StringRecord("many"))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("produced %s\n", result.Output[0].Value)
	fmt.Printf("rejected %s\n", result.Rejected[0].Record.Value)
	// Output:
	// produced 42
	// rejected many
}

// This handler numbers its bills in memory, so it would skip a number after an aborted transaction.
// Replay exposes the bug.
func ExampleReplay() {
	number := 0
	handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
		number++
		tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: fmt.Append(nil, number)}, nil)
		return nil
	})

	_, err := txnlooptest.Replay(context.Background(), handler, kgo.StringRecord("two coffees"))
	fmt.Println(errors.Is(err, txnlooptest.ErrNotIdempotent))
	// Output: true
}

func ExampleRun() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := txntest.Start(txntest.SeedTopics(1, "in", "out")) // in a test, txntest.NewCluster
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "out", Value: bytes.ToUpper(r.Value)}, nil)
		return nil
	})

	if err := txnlooptest.Run(ctx, cluster, handler, []*kgo.Record{{Topic: "in", Value: []byte("once")}}); err != nil {
		fmt.Println(err)
		return
	}
	output, err := cluster.ReadCommitted(ctx, "out")
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, r := range output {
		fmt.Printf("%s\n", r.Value)
	}
	// Output: ONCE
}
