package ktxnotel_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kotel"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/plugin/ktxnotel"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// Without options, the plugin uses OpenTelemetry's global providers.
func ExampleNew() {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	brokers := cluster.ListenAddrs()

	otel.SetTextMapPropagator(propagation.TraceContext{}) // carries traces in headers
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(ktxnotel.New(), kotel.NewTracer()))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	fmt.Println("commit:", commitOrder(context.Background(), nc))
	// Output: commit: <nil>
}

// Each transaction becomes a span, which this example records in memory.
func Example() {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	brokers := cluster.ListenAddrs()

	spans := tracetest.NewSpanRecorder()
	plugin := ktxnotel.New(ktxnotel.TracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(spans))))
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(plugin))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	if err := commitOrder(context.Background(), nc); err != nil {
		fmt.Println(err)
		return
	}

	for _, span := range spans.Ended() {
		fmt.Println(span.Name())
	}
	// Output: transaction orders
}

// commitOrder commits one transaction.
func commitOrder(ctx context.Context, nc *netclient.Client) error {
	p, err := producer.NewTransactional(nc, "shop-0", kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	if err := errors.Join(p.Initialize(ctx), p.Begin(ctx)); err != nil {
		return err
	}
	p.Produce(ctx, kgo.StringRecord("two coffees"), nil)
	return p.Commit(ctx)
}
