// Package txnloop consumes, processes and produces Kafka records exactly once. It calls your handler,
// and commits the handler's output in one transaction with the input's offsets (error checks omitted):
//
//	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("shouters", []string{"in"}),
//		func(ctx context.Context, tx *txnloop.Tx, words []*kgo.Record) error {
//			for _, w := range words {
//				tx.Produce(ctx, &kgo.Record{Topic: "out", Value: bytes.ToUpper(w.Value)}, nil)
//			}
//			return nil
//		})
//	err = loop.Run(ctx) // until ctx is canceled
//
// If the handler writes to a SQL database, build it with [github.com/ktxn/ktxn/inbox]. If it needs a
// value per key, such as a running total, give the loop a table from [github.com/ktxn/ktxn/state].
// If your input does not come from Kafka, or your code must wait for its own writes, use
// [github.com/ktxn/ktxn/txnsession] instead of a loop. To test a handler, use
// [github.com/ktxn/ktxn/txnloop/txnlooptest]. The [txnloop guide] and the [recipes] have more
// examples.
//
// # What happens exactly once
//
// Consumers that use read_committed see the output of each record exactly once, even if processes and
// brokers crash. The exceptions are a few cases of [lost markers] on Kafka 4.3 and 4.4. The handler
// itself may run more than once for a record, so its effects outside Kafka must be idempotent or go
// through the inbox.
//
// # Scaling
//
// Run the same program in any number of processes; there are no transactional IDs to configure. Each
// loop joins the group as one member, unless you set [Members]. If the handler waits for a database or
// service, [Concurrency] runs many records at a time, in order per key. With [ShareGroup] in place of
// [ConsumerGroup], the same handler reads from a share group, whose members can outnumber the
// partitions.
//
// # When the handler fails
//
// Tell the loop what a failure means whenever you know:
//
//   - If a retry cannot help, call [Tx.Reject] and return nil. The record goes to the [DeadLetters]
//     topic, and no other record waits.
//   - If the record is not at fault, return a [Retriable] error. The loop retries the record until it
//     succeeds.
//   - If nothing has failed and the record is not due yet, return [Postpone].
//
// After any other error or a panic, the loop must find out whether a record is bad or a dependency is
// down. It discards the call's output, and retries the records after a backoff, in ever smaller
// batches, until one record fails alone. With [Each], the loop knows that record immediately. In a
// consumer group, the later records of its partition wait, or with Concurrency those of its key. All
// other records continue.
//
// If the record keeps failing for [RetryFor] while other records succeed, the loop dead-letters it.
// Without a dead-letter topic, Run returns an error instead. If no other record succeeds, there may be an
// outage, so the loop keeps retrying. With [ProbeAhead], it tests for one with a later record.
//
// # Monitoring
//
// [Loop.Status] reports whether the loop is ready and what blocks it. [HookFailure] is called for each
// failure and [HookCommit] for each transaction, and [Loop.Stats] returns the totals. The loop also
// logs the first failure of each kind immediately, and further ones once a minute. It uses the
// netclient's logger (kgo.WithLogger), or else slog.Default. See the [monitoring reference].
//
// [txnloop guide]: https://github.com/ktxn/ktxn/blob/main/docs/txnloop.md
// [recipes]: https://github.com/ktxn/ktxn/blob/main/docs/recipes.md
// [lost markers]: https://github.com/ktxn/ktxn/blob/main/docs/lost-markers.md
// [monitoring reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/txnloop-monitoring.md
package txnloop
