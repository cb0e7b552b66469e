// Package pipeline passes rows through an outbox, an inbox and a second outbox while processes and servers
// fail, and verifies that each arrives once and in order.
//
// Eight writers add orders, each under the lock of its account, and roll some back. Relay processes send
// the orders to Kafka. Member processes apply each to a balance and add a bill to the second outbox, which
// other relays send. A ledger table, which the writers fill in the same transactions, says which orders
// were committed.
//
// A fault waits until a worker is at a given point of its work, so it always hits an active one. The
// worker is then killed, or frozen until another has taken over. The writers get a share of the rows for
// each fault, so the faults are spread over all rows however fast the machine is.
//
// SQLite has no server to restart, and a process that is frozen in a write blocks all others, including
// the relay that would take over. So a frozen relay is continued after a few leases regardless, and the
// report says how many were replaced by then.
//
// A run can also have writers that commit late (late.go), or a failover that loses commits (failover.go
// and operator.go).
//
// The workers are copies of the running program, which must call [Work] if [IsWorker] is true.
package pipeline
