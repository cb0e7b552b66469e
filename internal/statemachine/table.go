package statemachine

// edge is a transition that is allowed.
type edge struct {
	from State
	on   Event
	to   State
}

// edges lists all transitions except two that table adds: Kill leads to FatalError from
// every state but Closed, and Close leads to Closed from every state.
var edges = []edge{
	{Uninitialized, Initialize, Initializing},
	{Ready, Initialize, Initializing},
	{Committing, Initialize, Initializing},
	{Aborting, Initialize, Initializing},
	{AbortableError, Initialize, Initializing},

	{Initializing, InitFailed, Uninitialized},
	{Initializing, Initialized, Ready},
	{Initializing, KeptPrepared, Prepared},

	{Ready, Begin, InTransaction},

	{InTransaction, Prepare, Prepared},
	{InTransaction, SendCommit, Committing},
	{InTransaction, SendAbort, Aborting},
	{InTransaction, Fail, AbortableError},
	// An empty transaction ends without a request, but still passes through Committing or
	// Aborting.

	{Prepared, SendCommit, Committing},
	{Prepared, SendAbort, Aborting},
	{Prepared, Ended, Ready}, // another process had ended it, and no EndTxn was sent
	{Prepared, Fail, AbortableError},

	{Committing, Ended, Ready},
	{Committing, Rejected, AbortableError},

	{Aborting, Ended, Ready},

	{AbortableError, SendAbort, Aborting},
	{AbortableError, Fail, AbortableError}, // the session keeps the first error
}

var table = func() (t [numStates][numEvents]struct {
	to State
	ok bool
}) {
	for _, e := range edges {
		t[e.from][e.on].to, t[e.from][e.on].ok = e.to, true
	}
	for s := range numStates {
		t[s][Close].to, t[s][Close].ok = Closed, true
		if s != Closed {
			t[s][Kill].to, t[s][Kill].ok = FatalError, true
		}
	}
	return t
}()

// Next returns the state that e leads to from s, or s and false if e is not allowed
// there.
func Next(s State, e Event) (State, bool) {
	if s >= numStates || e >= numEvents {
		return s, false
	}
	if t := table[s][e]; t.ok {
		return t.to, true
	}
	return s, false
}
