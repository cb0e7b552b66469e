// Package relaytest tests the outbox's relay against databases and Kafka.
//
// The tests of the numbered rules in outbox/relay.go are listed in internal/testkit/mutant/relay.go, each with
// a defect that it must find. To check that they do, run this in the repository's root:
//
//	go run ./internal/testkit/mutant/cmd/mutants ^relay/
package relaytest
