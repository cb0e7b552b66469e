// Package ktxnotel reports ktxn's transactions and metrics to OpenTelemetry. Register it as a hook of
// the netclient:
//
//	otel.SetTextMapPropagator(propagation.TraceContext{}) // carries traces in headers
//	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(ktxnotel.New(), kotel.NewTracer()))
//
// If you only need metrics in Prometheus, use [github.com/ktxn/ktxn/plugin/ktxnprom] instead.
//
// This plugin creates the spans of transactions. franz-go's kotel creates the spans of records, and
// carries their traces in record headers, for which it needs a propagator. See the
// [operations guide].
//
// # Spans
//
// Each transaction of a session, pool, publisher, loop, sink or relay becomes a client span from its
// beginning to its outcome. If all of the transaction's input comes from one topic, such as orders, the
// span is named "transaction orders". A transaction without input is named after its output topic in
// the same way. In all other cases, the name is "transaction".
//
// A transaction holds the records of many traces, so its span is the root of a trace of its own. It
// links to the sampled spans of up to 64 consumed and 64 produced records. Without kotel, a produced
// record's span is that of the context given to Produce.
//
// The attributes follow version 1.44 of OpenTelemetry's messaging conventions, with two more:
//
//   - ktxn.transactional_id
//   - ktxn.transaction.outcome: committed, aborted, empty, unknown, or prepared if the session was
//     closed and has left the transaction to another process
//
// The span's status is an error that gives the cause if the transaction has failed or its outcome is
// unknown. It is no error if the application has chosen to abort the transaction.
//
// # Outbox
//
// With outbox.Propagate(plugin), Add stores the trace of its context in the record's headers. A relay
// whose netclient has kotel then publishes the record in that trace, even from another process.
//
// # Metrics
//
// The plugin exports everything that [github.com/ktxn/ktxn/metrics] collects. The [metrics reference]
// has the list.
//
// [operations guide]: https://github.com/ktxn/ktxn/blob/main/docs/operations.md
// [metrics reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/metrics.md
package ktxnotel
