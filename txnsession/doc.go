// Package txnsession lets you begin, commit and abort Kafka transactions
// independently of any producer (KIP-1310). This session commits two records
// together (error checks omitted):
//
//	session, err := txnsession.New(nc, "orders-0") // the transactional ID
//	defer session.Close(ctx)                       // aborts an open transaction
//	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
//
//	err = session.Initialize(ctx) // once; fences the ID's previous owner
//	err = session.Begin(ctx)
//	orders.Produce(ctx, kgo.StringRecord("two coffees"), nil)
//	orders.Produce(ctx, kgo.StringRecord("one cake"), nil)
//	err = session.Commit(ctx) // nil: both records are committed
//
// A [Session] runs one transaction at a time. If many goroutines each need
// their own transaction, as the handlers of a server do, use a [Pool]. A pool
// also suits a long-running worker, because it replaces failed sessions. To
// consume, process and produce, use [github.com/ktxn/ktxn/txnloop], which
// manages sessions, offsets, rebalances and retries for you. To publish records
// from a SQL transaction, use [github.com/ktxn/ktxn/outbox].
//
// # Sessions and participants
//
// In other Kafka clients, a transaction lives inside one producer. Here it
// belongs to a Session, which holds the transactional ID, producer ID and
// epoch, tracks the transaction's [State], and sends the requests to the
// transaction coordinator.
//
// The session's participants do the transaction's work. Producers
// ([github.com/ktxn/ktxn/producer]) write records, and share consumers
// ([github.com/ktxn/ktxn/shareconsumer]) acknowledge them. To include a
// consumer group's offsets, call [Session.SendOffsets]. The
// [transactions guide] shows the steps.
//
// # When Commit fails
//
// A nil error from [Session.Commit] means that the transaction is committed.
// After an error, three functions tell you what has happened:
//
//   - [IsNotCommitted]: the transaction is not committed, and never will be.
//   - [IsOutcomeUnknown]: the request got no conclusive response. While the
//     session is in StateCommitting, call Commit again; it cannot commit twice.
//   - [NeverSent]: this call sent nothing. An earlier one may have committed the
//     transaction, and a retry does not help if the session has rejected the call.
//
// Three more tell you how to continue:
//
//   - [IsAbortable]: call Abort, and then begin a new transaction.
//   - [IsFenced]: another owner has taken over the transactional ID, so stop.
//   - [IsFatal]: the session is no longer usable.
//
// The Allowed field of an [Error] lists the calls that are legal next. The
// [errors page] explains each error.
//
// # Committing from another process
//
// [Session.Prepare] and [Pool.Prepare] flush the transaction and return a
// [PreparedTxn], which you can store as text. Any process can then end that
// transaction without a producer: use [ResumePrepared] for one transaction, or a
// [Committer] for many. If Kafka has aborted it meanwhile, producer.Redo writes its
// records again. See the [two-phase commit guide].
//
// # Transaction versions
//
// Some behavior depends on the cluster's transaction.version feature. Under
// transaction version 2 (TV2, KIP-890), the producer epoch is bumped at the end
// of every transaction, so a producer ID and epoch identify one transaction.
// Under version 0 or 1, consecutive transactions share an epoch. A session
// detects the version automatically.
//
// # Contexts
//
// A context limits how long a call waits and retries; it never ends the
// transaction. If the context is canceled after Commit has sent its request,
// the error is [IsOutcomeUnknown].
//
// # Concurrency
//
// All types are safe for concurrent use, but only one call at a time changes a
// session's state. While a Commit is running, a second Commit waits for its
// result, and an Abort is rejected.
//
// [transactions guide]: https://github.com/ktxn/ktxn/blob/main/docs/transactions.md
// [errors page]: https://github.com/ktxn/ktxn/blob/main/docs/errors.md
// [two-phase commit guide]: https://github.com/ktxn/ktxn/blob/main/docs/two-phase-commit.md
package txnsession
