// Package relaytest tests the outbox's relay against databases and Kafka.
//
// The tests of the numbered rules in outbox/relay.go are listed in ../internal/mutant/outbox.go, each with
// a defect that it must find. To check that they do:
//
//	go run ./cmd/mutants
package relaytest
