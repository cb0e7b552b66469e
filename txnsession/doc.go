// Package txnsession provides Kafka transactions that are independent of any
// producer (KIP-1310).
//
// # Overview
//
// In Kafka's clients a transaction lives inside one producer. Here it is a
// [Session]: an identity (transactional ID, producer ID, epoch), a state
// machine and the requests to the transaction coordinator, and nothing else.
// Producers ([github.com/ktxn/ktxn/producer]) and share consumers
// ([github.com/ktxn/ktxn/shareconsumer]) take part in a session's transaction.
// A [Committer] needs neither: it ends transactions that another process
// prepared.
//
//	s, err := txnsession.New(nc, "orders-0")
//	err = s.Initialize(ctx)            // fences the ID's previous owner
//	for {
//		err = s.Begin(ctx)
//		// produce with producer.New(s), s.SendOffsets(...)
//		err = s.Commit(ctx)            // or s.Abort(ctx)
//	}
//
// # Contexts
//
// A context limits how long a call waits and retries; it never ends the
// transaction. If it is canceled after Commit has sent its request, the error
// says so ([IsOutcomeUnknown]): call Commit again to resolve it.
//
// # Outcomes
//
// A nil error from [Session.Commit] means committed. Otherwise the predicates
// report what is known: [IsNotCommitted] is certain and final, [NeverSent] means
// that no byte of the request left the process, and [IsOutcomeUnknown] means that
// only the coordinator knows. [IsAbortable], [IsFenced] and [IsFatal] indicate
// what to do next, and [Error].Allowed lists the legal calls.
//
// # Concurrency
//
// All types are safe for concurrent use. One call at a time changes a session's
// state: a second Commit joins the first, and a concurrent Abort is rejected.
package txnsession
