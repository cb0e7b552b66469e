// Package statemachine is the transition table of a transaction session.
//
// It uses no clock, I/O or locks. A session stores a [State], calls [Next] on
// each [Event], and calls [Allowed] to find out which methods are legal. A test
// generates the states in docs/reference/errors.md and the transitions in
// docs/internals/state-machine.md from the same table.
//
// States and names follow Kafka's own transaction manager (and KIP-1310's
// TransactionSession, which adopts them), plus Closed.
package statemachine
