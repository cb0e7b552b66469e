package statemachine_test

import (
	"testing"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// BenchmarkTransaction measures the table lookups of one Begin and Commit.
func BenchmarkTransaction(b *testing.B) {
	state := statemachine.Ready
	b.ReportAllocs()
	for b.Loop() {
		mayBegin := statemachine.May(state, statemachine.Kind{}, statemachine.CallBegin)
		state, _ = statemachine.Next(state, statemachine.Begin)
		mayCommit := statemachine.May(state, statemachine.Kind{}, statemachine.CallCommit)
		state, _ = statemachine.Next(state, statemachine.SendCommit)
		state, _ = statemachine.Next(state, statemachine.Ended)
		if !mayBegin || !mayCommit || state != statemachine.Ready {
			b.Fatal("the table rejects a transaction")
		}
	}
}

// BenchmarkAllowed measures the list of legal calls that each error of a session has.
func BenchmarkAllowed(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		statemachine.Allowed(statemachine.InTransaction, statemachine.Kind{})
	}
}
