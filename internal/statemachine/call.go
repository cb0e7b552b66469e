package statemachine

import "slices"

// Call is a public method of a session whose legality depends on the state.
type Call uint8

// The calls, named after the methods.
const (
	CallInitialize Call = iota
	CallInitializeKeepPrepared
	CallBegin
	CallAddPartitions
	CallSendOffsets
	CallAddShareAcks
	CallPrepare
	CallComplete
	CallCommit
	CallAbort
	CallHeartbeat
	CallOutcome
	CallClose
	numCalls
)

var callNames = [numCalls]string{
	"Initialize", "InitializeKeepPrepared", "Begin", "AddPartitions", "SendOffsets", "AddShareAcks",
	"Prepare", "Complete", "Commit", "Abort", "Heartbeat", "Outcome", "Close",
}

// String returns the method's name.
func (c Call) String() string { return nameOf(callNames[:], c) }

// Calls returns every call in order.
func Calls() []Call { return allBelow(numCalls) }

// Kind holds the facts that, along with a session's state, determine which calls are legal.
type Kind struct {
	// Resumed: the session was created by Resume. It ends another process's transaction and
	// cannot begin one.
	Resumed bool
	// TwoPhase: an Initialize while a commit or abort is unresolved would abort the
	// transaction if it is still open, although other systems may have committed theirs.
	TwoPhase bool
	// OffsetsInDoubt and AcksInDoubt: a SendOffsets or AddShareAcks was interrupted. The
	// offsets or acknowledgements may be missing from the transaction until the call is
	// retried.
	OffsetsInDoubt, AcksInDoubt bool
	// GateClosed: Commit, Abort or Prepare has begun, and no new work is accepted.
	GateClosed bool
	// AcksStaged: the transaction contains KIP-1289's share group acknowledgements, whose locks would
	// expire while it is prepared. Those in a claim log do not count.
	AcksStaged bool
	// WasPrepared: the transaction was prepared, so Complete can determine its outcome or
	// return the outcome again.
	WasPrepared bool
	// Open: the session has an open transaction, which InitializeKeepPrepared would mistake
	// for a prepared one.
	Open bool
	// AbortRequested: an Abort of the transaction was accepted, and no Commit or Prepare has
	// followed. Begin then finishes the abort.
	AbortRequested bool
	// BeginInitializes: a Begin has failed while it reinitialized the session. The next Begin
	// tries again.
	BeginInitializes bool
}

// legal lists the calls that each state can allow. A Kind forbids some of them.
var legal = [numStates][]Call{
	Uninitialized:  {CallInitialize, CallInitializeKeepPrepared, CallBegin, CallOutcome, CallClose},
	Initializing:   {CallClose},
	Ready:          {CallInitialize, CallBegin, CallComplete, CallOutcome, CallClose},
	InTransaction:  {CallBegin, CallAddPartitions, CallSendOffsets, CallAddShareAcks, CallPrepare, CallCommit, CallAbort, CallHeartbeat, CallOutcome, CallClose},
	Prepared:       {CallBegin, CallComplete, CallCommit, CallAbort, CallHeartbeat, CallOutcome, CallClose},
	Committing:     {CallInitialize, CallComplete, CallCommit, CallOutcome, CallClose},
	Aborting:       {CallInitialize, CallBegin, CallComplete, CallAbort, CallOutcome, CallClose},
	AbortableError: {CallInitialize, CallBegin, CallAbort, CallOutcome, CallClose},
	FatalError:     {CallOutcome, CallClose},
	Closed:         {CallComplete, CallOutcome, CallClose},
}

// Allowed returns the calls that are legal in s, in the order of [Calls].
func Allowed(s State, k Kind) []Call {
	if s >= numStates {
		return nil
	}
	out := make([]Call, 0, len(legal[s]))
	for _, c := range legal[s] {
		if !k.forbids(s, c) {
			out = append(out, c)
		}
	}
	return out
}

// forbids reports whether k rules out c, which legal lists for s.
func (k Kind) forbids(s State, c Call) bool {
	switch c {
	case CallInitialize:
		return k.Resumed || k.TwoPhase && (s == Committing || s == Aborting)
	case CallBegin:
		return k.Resumed || !k.canGetReady(s)
	case CallInitializeKeepPrepared:
		return k.Resumed || k.Open
	case CallAddPartitions:
		return k.GateClosed
	case CallSendOffsets:
		return k.GateClosed && !k.OffsetsInDoubt
	case CallAddShareAcks:
		return k.GateClosed && !k.AcksInDoubt
	case CallPrepare:
		return k.OffsetsInDoubt || k.AcksInDoubt || k.AcksStaged
	case CallComplete:
		return !k.WasPrepared && (s == Committing || s == Aborting || s == Closed)
	case CallCommit:
		return (k.OffsetsInDoubt || k.AcksInDoubt) && s == InTransaction
	}
	return false
}

// canGetReady reports whether Begin can get from s to Ready without a decision that is the application's.
func (k Kind) canGetReady(s State) bool {
	switch s {
	case Ready, Aborting:
		return true
	case Uninitialized:
		return k.BeginInitializes
	}
	return k.AbortRequested
}

// May reports whether c is legal in s.
func May(s State, k Kind, c Call) bool {
	return s < numStates && slices.Contains(legal[s], c) && !k.forbids(s, c)
}
