// Package ktxn is the index of an SDK for Kafka transactions and exactly-once processing. This
// loop writes one bill for each order (error checks omitted):
//
//	nc, err := netclient.New(kgo.SeedBrokers(brokers...))
//	defer nc.Close()
//	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
//		func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
//			for _, o := range orders {
//				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: billFor(o)}, nil)
//			}
//			return nil // after an error, the orders are retried
//		})
//	err = loop.Run(ctx) // until ctx is canceled
//
// # Which package to use
//
// This package exports nothing. Import one of the three entry points:
//
//   - The loop, [github.com/ktxn/ktxn/txnloop], consumes, processes and produces exactly once,
//     from a consumer group or a share group. Most services need nothing else.
//   - The database packages connect Kafka with SQL. [github.com/ktxn/ktxn/outbox] publishes
//     records from your SQL transactions, and [github.com/ktxn/ktxn/inbox] applies records to
//     your database, both exactly once.
//   - The session, [github.com/ktxn/ktxn/txnsession], lets you begin and commit transactions
//     yourself, and write in them with [github.com/ktxn/ktxn/producer]. It also offers a pool
//     for request handlers, two-phase commit, and commits from another process.
//
// All three connect to the brokers through a [github.com/ktxn/ktxn/netclient] client. They are
// built on franz-go, and use the records, options and hooks of its kgo package.
// [Getting started] has a complete service, and the [recipes] solve common tasks.
//
// # Other packages
//
//   - To keep a value per key that is committed with a loop's output, or to look up a topic's
//     latest values, use [github.com/ktxn/ktxn/state].
//   - To test a handler, use [github.com/ktxn/ktxn/txnloop/txnlooptest]. For other tests,
//     [github.com/ktxn/ktxn/txntest] runs a cluster in the test process, with fault injection.
//   - To poll a share group and acknowledge records yourself, in a transaction or not, use
//     [github.com/ktxn/ktxn/shareconsumer].
//   - To run Kafka Connect-style sink tasks on a share group, use
//     [github.com/ktxn/ktxn/sharesink].
//   - To export metrics, use the module [ktxnprom] for Prometheus or [ktxnotel] for
//     OpenTelemetry. For another monitoring system, use [github.com/ktxn/ktxn/metrics].
//   - To find and end stuck transactions, run [the ktxn command].
//
// Sessions use [github.com/ktxn/ktxn/heartbeat] for transaction heartbeats. Applications
// rarely need it.
//
// [Getting started]: https://github.com/ktxn/ktxn/blob/main/docs/getting-started.md
// [recipes]: https://github.com/ktxn/ktxn/blob/main/docs/recipes.md
// [ktxnprom]: https://pkg.go.dev/github.com/ktxn/ktxn/plugin/ktxnprom
// [ktxnotel]: https://pkg.go.dev/github.com/ktxn/ktxn/plugin/ktxnotel
// [the ktxn command]: https://github.com/ktxn/ktxn/blob/main/docs/command.md
package ktxn

// "go get github.com/ktxn/ktxn" records checksums only for the dependencies of this package.
// Without these imports, the user's next build fails with missing go.sum entries.
import (
	_ "github.com/ktxn/ktxn/metrics"             // and sharesink, which the next does not import
	_ "github.com/ktxn/ktxn/txnloop/txnlooptest" // the rest of the library, and txntest
)
