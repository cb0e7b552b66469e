package owner

import (
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Evidence is what a session knows at one moment, apart from its tenure.
type Evidence struct {
	Held  identity // the latest identity that is known to be the session's
	State txnState // the coordinator's state of the ID
	Err   error    // why State is missing

	// The last transaction of Held is either the application's, or an empty one that the session has opened to get
	// markers written. So at most one of these is set.
	Txn   *Txn
	Empty *coordinator.Opening

	Timeout       time.Duration // the age at which the coordinator may abort a transaction
	NeverTimesOut bool          // the session uses two-phase commit without heartbeats
	TagsTakeover  bool          // the session's takeover has carried a tag
	IsEarlyAbort  bool          // State is an abort that the session first saw before the timeout
	BumpsTwice    bool          // a takeover that finds a transaction open is known to skip an epoch
	AbortMaySkip  bool          // State has the epoch after the next, and an abort by the coordinator may explain that
}

// Txn is a snapshot of the application's last transaction.
type Txn struct {
	TV2        bool // it runs under transaction version 2
	IsPrepared bool // another process may end it
	IsTwoPhase bool // its session uses two-phase commit (KIP-939)

	HasWork      bool // a request may have registered it with the coordinator
	IsRegistered bool // a response has confirmed the registration
	IsStaged     bool // it may have share acknowledgements
	IsSealed     bool // nobody can add work to it any longer
	HasEnded     bool // its outcome is decided, or can no longer be determined
	EndInDoubt   bool // an EndTxn got no response, or one that may be stale

	WasSeenAtItsEpoch bool // the evidence of its outcome has its own epoch
	HasTimedOut       bool // it is resumed under TV2, and its marker shows a timeout

	Began       time.Time           // when the session began or resumed it
	Opening     coordinator.Opening // the period in which the coordinator has opened it
	StartMillis int64               // the start time that Prepare has stored, or 0
	Marker      *Marker             // nil unless a search has found its marker
}

// Marker is a transaction's commit or abort marker in a partition.
type Marker struct {
	IsCommit bool
	Epoch    int16
}
