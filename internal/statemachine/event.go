package statemachine

// Event triggers a transition: a call takes effect, or its outcome becomes known.
type Event uint8

// The events.
const (
	Initialize   Event = iota // InitProducerId will be sent next
	InitFailed                // Initialize returned without an identity
	Initialized               // the coordinator assigned an identity
	KeptPrepared              // the coordinator assigned an identity and preserved the prepared transaction (KIP-939)
	Begin                     // a transaction was opened
	Prepare                   // all work was flushed: the transaction may be ended elsewhere
	SendCommit                // EndTxn(commit) was written for the first time
	SendAbort                 // EndTxn(abort) was written for the first time
	Ended                     // the transaction has ended, or there was nothing to end
	Fail                      // part of the work failed: the transaction can only be aborted
	Rejected                  // the coordinator definitely did not commit
	Kill                      // fenced, or another error that makes the session unusable
	Close                     // the session was closed
	numEvents
)

var eventNames = [numEvents]string{
	"initialize", "init_failed", "initialized", "kept_prepared", "begin", "prepare",
	"send_commit", "send_abort", "ended", "fail", "rejected", "kill", "close",
}

// String returns the event's name, such as "send_commit".
func (e Event) String() string { return nameOf(eventNames[:], e) }

// Events returns every event in order.
func Events() []Event { return allBelow(numEvents) }
