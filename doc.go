// Package ktxn is the index of an SDK in which a Kafka transaction is an object of its own, a
// session. Producers and a share consumer use a session together, and another process can resume
// and commit its transaction (error checks omitted):
//
//	err = session.Begin(ctx)
//	payments.Produce(ctx, kgo.StringRecord("12 euros"), nil)
//	prepared, err := session.Prepare(ctx)
//
//	resumed, err := txnsession.ResumePrepared(nc, prepared) // in any process
//	err = resumed.Commit(ctx)
//
// This package exports nothing. Import the packages below.
//
// # The session and its participants
//
//   - [github.com/ktxn/ktxn/txnsession] begins, prepares, resumes and commits transactions. It
//     also offers a pool of sessions for request handlers.
//   - [github.com/ktxn/ktxn/producer] writes records in a session's transactions.
//   - [github.com/ktxn/ktxn/shareconsumer] polls a share group, and acknowledges records, in a
//     session's transaction or without one.
//
// All packages connect to the brokers through a [github.com/ktxn/ktxn/netclient] client. They are
// built on franz-go, and use the records, options and hooks of its kgo package.
// [Getting started] has complete programs, and the [recipes] solve common tasks.
//
// # Built on the session
//
//   - [github.com/ktxn/ktxn/txnloop] consumes, processes and produces exactly once, from a
//     consumer group or a share group. Most services need nothing else.
//   - [github.com/ktxn/ktxn/publisher] writes records atomically at a high rate, by letting
//     concurrent calls share a transaction.
//   - [github.com/ktxn/ktxn/outbox] publishes records from your SQL transactions, and
//     [github.com/ktxn/ktxn/inbox] applies records to your database, both exactly once.
//
// # Other packages
//
//   - To keep a value per key that is committed with a loop's output, or to look up a topic's
//     latest values, use [github.com/ktxn/ktxn/state].
//   - To test a handler, use [github.com/ktxn/ktxn/txnloop/txnlooptest]. For other tests,
//     [github.com/ktxn/ktxn/txntest] runs a cluster in the test process, with fault injection.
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
// [ktxnprom]: https://github.com/ktxn/ktxn/tree/main/plugin/ktxnprom
// [ktxnotel]: https://github.com/ktxn/ktxn/tree/main/plugin/ktxnotel
// [the ktxn command]: https://github.com/ktxn/ktxn/blob/main/docs/command.md
package ktxn

// "go get github.com/ktxn/ktxn" records checksums only for the dependencies of this package.
// Without these imports, the user's next build fails with missing go.sum entries.
import (
	_ "github.com/ktxn/ktxn/metrics"             // and sharesink, which the others do not import
	_ "github.com/ktxn/ktxn/publisher"           // which no other package imports
	_ "github.com/ktxn/ktxn/txnloop/txnlooptest" // the rest of the library, and txntest
)
