package faulttable

import (
	"strings"

	"github.com/ktxn/ktxn/txnsession"
)

// Facts are the predicates of txnsession that are true for an error.
type Facts uint8

// The predicates of txnsession.
const (
	NotCommitted Facts = 1 << iota
	Unknown
	Abortable
	Fatal
	Fenced
	NeverSent
)

var predicates = []struct {
	name string
	is   func(error) bool
}{
	{"not committed", txnsession.IsNotCommitted},
	{"unknown", txnsession.IsOutcomeUnknown},
	{"abortable", txnsession.IsAbortable},
	{"fatal", txnsession.IsFatal},
	{"fenced", txnsession.IsFenced},
	{"never sent", txnsession.NeverSent},
}

// FactsOf returns the facts of an error.
func FactsOf(err error) (f Facts) {
	for i, p := range predicates {
		if p.is(err) {
			f |= 1 << i
		}
	}
	return f
}

// String returns the names of the predicates in f.
func (f Facts) String() string {
	var names []string
	for i, p := range predicates {
		if f&(1<<i) != 0 {
			names = append(names, p.name)
		}
	}
	return strings.Join(names, ", ")
}
