package examples_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

// readmeLoop is the first program of the README.
func readmeLoop(ctx context.Context, billFor func(*kgo.Record) []byte, brokers ...string) error {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelError, nil)
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), kgo.WithLogger(logger))
	if err != nil {
		return err
	}
	defer nc.Close()
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
		func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
			for _, o := range orders {
				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: billFor(o)}, nil)
			}
			return nil // after an error, the orders are retried
		})
	if err != nil {
		return err
	}
	return loop.Run(ctx) // until ctx is canceled
}

// readme is the second program of the README.
func readme(ctx context.Context, brokers ...string) error {
	nc, err := netclient.New(kgo.SeedBrokers(brokers...)) // shared by any number of sessions
	if err != nil {
		return err
	}
	defer nc.Close()
	session, err := txnsession.New(nc, "orders-0")
	if err != nil {
		return err
	}
	defer session.Close(ctx) // aborts an open transaction
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	defer orders.Close(ctx)

	err = session.Initialize(ctx) // fences the previous owner of orders-0
	if err != nil {
		return err
	}
	err = session.Begin(ctx)
	if err != nil {
		return err
	}
	orders.Produce(ctx, kgo.StringRecord("two coffees"), nil)
	orders.Produce(ctx, kgo.StringRecord("one cake"), nil)
	return session.Commit(ctx) // nil: both records are written and committed
}

// billUntilCake runs the README's loop until it has billed the last order of the README's session.
func billUntilCake(ctx context.Context, brokers []string) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	billFor := func(order *kgo.Record) []byte {
		if string(order.Value) == "one cake" {
			stop()
		}
		return fmt.Appendf(nil, "a bill for %s", order.Value)
	}
	return readmeLoop(running, billFor, brokers...)
}

func Example() {
	ctx := context.Background()
	cluster, err := examplekit.Open(ctx, "")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	if err := cluster.CreateTopics(ctx, 1, nil, "orders", "bills"); err != nil {
		fmt.Println(err)
		return
	}
	if err := readme(ctx, strings.Split(cluster.Brokers(), ",")[0]); err != nil {
		fmt.Println(err)
		return
	}
	if err := billUntilCake(ctx, strings.Split(cluster.Brokers(), ",")); err != nil {
		fmt.Println(err)
		return
	}
	records, err := cluster.ReadCommitted(ctx, "bills")
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, r := range records {
		fmt.Println(string(r.Value))
	}
	// Output:
	// a bill for two coffees
	// a bill for one cake
}

// The README's topics, group and transactional ID have fixed names, so the test needs a Kafka of its own.
func TestReadmeRunsOnRealKafka(t *testing.T) {
	brokers := kafkatest.Own(t, kafkatest.Latest()).Seeds()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cluster, err := examplekit.Open(ctx, strings.Join(brokers, ","))
	require.NoError(t, err)
	defer cluster.Close()
	require.NoError(t, cluster.CreateTopics(ctx, 1, nil, "orders", "bills"))

	require.NoError(t, readme(ctx, brokers...))
	orders, err := cluster.ReadResult(ctx, "orders")
	require.NoError(t, err)
	require.Equal(t, []string{"two coffees", "one cake"}, testkit.Values(orders))

	require.NoError(t, billUntilCake(ctx, brokers))
	bills, err := cluster.ReadResult(ctx, "bills")
	require.NoError(t, err)
	require.Equal(t, []string{"a bill for two coffees", "a bill for one cake"}, testkit.Values(bills))
}

// TestReadmeHasThisProgram compares the README's code with the program here, which also
// checks the errors.
func TestReadmeHasThisProgram(t *testing.T) {
	text, err := os.ReadFile("../README.md")
	require.NoError(t, err)
	blocks := strings.Split(string(text), "```go\n")[1:]
	require.NotEmpty(t, blocks, "the README has no Go code")
	here, err := os.ReadFile("readme_test.go")
	require.NoError(t, err)
	for _, block := range blocks {
		code, _, _ := strings.Cut(block, "```")
		require.Contains(t, strings.ReplaceAll(string(here), "\tif err != nil {\n\t\treturn err\n\t}\n", ""), code)
	}
}
