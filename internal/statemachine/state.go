package statemachine

// State is the state of a session.
type State uint8

// The states, in lifecycle order.
const (
	Uninitialized  State = iota // no usable identity
	Initializing                // InitProducerId is awaiting a response
	Ready                       // an identity, no transaction
	InTransaction               // a transaction is open
	Prepared                    // all work is flushed; only a commit or an abort may follow
	Committing                  // EndTxn(commit) is awaiting a response
	Aborting                    // EndTxn(abort) is awaiting a response
	AbortableError              // the transaction can only be aborted
	FatalError                  // the session is unusable
	Closed                      // terminal
	numStates
)

var stateNames = [numStates]string{
	"uninitialized", "initializing", "ready", "in_transaction", "prepared",
	"committing", "aborting", "abortable_error", "fatal_error", "closed",
}

// String returns the state's name, such as "in_transaction".
func (s State) String() string { return nameOf(stateNames[:], s) }

// States returns every state in order.
func States() []State { return allBelow(numStates) }

func nameOf[T ~uint8](names []string, v T) string {
	if int(v) < len(names) {
		return names[v]
	}
	return "invalid"
}

func allBelow[T ~uint8](end T) []T {
	all := make([]T, end)
	for i := range all {
		all[i] = T(i)
	}
	return all
}
