package torture

import (
	"fmt"
	"strings"
	"time"
)

// Report counts what happened. A transaction is in exactly one of Committed,
// Aborted, Rejected and Undecided.
type Report struct {
	Seed      uint64
	Duration  time.Duration
	Freezes   int
	Kills     int
	ShortCuts int // nodes cut off for less than the request timeout
	LongCuts  int // and for more
	Faults    int // requests that the network has broken

	Registrations int // AddPartitionsToTxn requests; under TV2, for writes to several leaders

	Transactions int
	Committed    int // Commit returned nil, or Outcome Committed
	Aborted      int // by Abort, or because the worker stopped using the session
	Rejected     int // aborted although Commit or Prepare was called
	Undecided    int // the outcome stayed unknown

	Unknown  int // calls after which an outcome was unknown
	Resolved int // transactions with such a call whose outcome was known later
	Sessions int // without those of committers

	Prepared int // transactions that another client committed
	Fences   int // sessions that reported another owner, although there was none
	Offsets  int // transactions with a group's offsets

	Produced int // records
	Failed   int // of these, with an error
	Visible  int // records that consumers see

	Slowest time.Duration // from a Commit or Abort until the outcome was known

	Violated   int
	Violations []string // the first ones
}

// String returns the report as text.
func (r Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v, %d freezes, %d kills, %d short and %d long cuts, %d requests broken by the network, seed %d\n", r.Duration, r.Freezes, r.Kills, r.ShortCuts, r.LongCuts, r.Faults, r.Seed)
	fmt.Fprintf(&b, "transactions %d: committed %d, aborted %d, rejected %d, undecided %d\n",
		r.Transactions, r.Committed, r.Aborted, r.Rejected, r.Undecided)
	fmt.Fprintf(&b, "  with offsets %d, committed by another client %d, AddPartitionsToTxn requests %d\n", r.Offsets, r.Prepared, r.Registrations)
	fmt.Fprintf(&b, "calls after which the outcome was unknown %d, transactions whose outcome was known later %d\n", r.Unknown, r.Resolved)
	fmt.Fprintf(&b, "sessions %d, that reported another owner although there was none %d, slowest commit or abort %v\n", r.Sessions, r.Fences, r.Slowest.Round(time.Millisecond))
	fmt.Fprintf(&b, "records produced %d, failed %d, visible %d\n", r.Produced, r.Failed, r.Visible)
	fmt.Fprintf(&b, "violations %d\n", r.Violated)
	return b.String()
}
