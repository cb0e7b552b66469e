// Package statemachine is the transition table of a transaction session.
//
// It has no clock, no I/O and no locks. A session keeps a [State], and asks [Next]
// for the new one after each [Event], and [Allowed] which methods may be called.
// A test renders the same table into docs/reference/state-machine.md.
//
// States and names follow Kafka's own transaction manager (and KIP-1310's
// TransactionSession, which takes them over), plus Closed.
package statemachine
