// Package publisher writes records atomically, at thousands of calls a second. Each call of
// [Publisher.Publish] commits all of its records or none (error checks omitted):
//
//	pub, err := publisher.New(nc, "checkout-a")
//	defer pub.Close(ctx)
//	err = pub.Initialize(ctx)
//
//	err = pub.Publish(ctx, order, payment) // nil: both are committed, once
//
// A transaction costs the brokers several replicated writes, however few records it has. So
// concurrent calls share a transaction, as concurrent commits in a database share a write to
// its log. A lone call starts immediately, and waits for no other.
//
// # What calls share
//
// No call gets the error of another call's bad record, missing topic or canceled context. If a
// shared transaction fails, the publisher repeats its calls in smaller transactions, and only a
// call that fails alone gets the error. The others take longer, and can miss their deadlines if
// many calls fail. If a partition stops acknowledging records, its calls wait outside the shared
// transactions until it has recovered.
//
// Calls do share the commit: if its outcome is unknown, it is unknown for all of them.
// Consumers must use read_committed, or they also see the records of the failed transactions.
//
// [Publisher.Err] serves a readiness probe. [Publisher.Stats] and [HookCall] show what the calls
// are waiting for and how they end, and the plugins export both as metrics.
//
// [The guide] has an HTTP handler, and says when to choose a pool or the outbox instead.
// [The reference] has the limits.
//
// [The guide]: https://github.com/ktxn/ktxn/blob/main/docs/transactions.md#atomic-writes-at-a-high-rate
// [The reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/publisher.md
package publisher
