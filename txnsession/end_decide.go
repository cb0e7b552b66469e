package txnsession

import "github.com/ktxn/ktxn/internal/txn/owner"

// A rejected EndTxn proves only that this one request had no effect. Suppose that the coordinator
// commits, its response is lost, and another session takes over the ID. The retry is then rejected. If
// Commit reported "not committed", the application would redo work that is committed. Retriable errors
// in between say nothing about the first attempt either.
//
// The same error code can also mean that the takeover came before the commit, that the transaction
// timed out, that a restarted coordinator forgot the previous epoch, or that a coordinator that was
// frozen and replaced is responding from stale state. So the session gathers evidence for decide
// (outcome.go):
//
//  1. It has the other brokers identify the coordinator, since the rejecting node may be the stale one.
//  2. It sends DescribeTransactions there. If the transaction is still open, it retries the EndTxn.
//  3. If the coordinator no longer knows the transaction, the producer's first marker after the witness
//     decides.
//
// This costs one FindCoordinator per broker and one DescribeTransactions, and nothing on success.
// Treating every rejection as fatal would lose sessions to network pauses. Treating every one as
// abortable would let a fenced session continue.
//
// An error is IsFenced only if the coordinator shows another owner. Before Kafka 3.0 there is no
// DescribeTransactions, and a timeout gets the same code as a takeover. Both are then IsFatal alone,
// and stop a pool, whose next InitProducerId could abort a successor's transaction.

// endResult classifies the result of one EndTxn attempt.
type endResult uint8

const (
	// Nothing is known about the transaction: there was no response, ctx was canceled, or
	// the broker returned an inconclusive error.
	resultInconclusive endResult = iota
	// The coordinator committed or aborted as requested.
	resultDone
	// Success, but from a node that may be replaying its response for the previous
	// transaction: see mayBeStale.
	resultInDoubt
	// The coordinator rejects the producer ID, the epoch or the transaction's state.
	resultRejected
	// TRANSACTION_ABORTABLE.
	resultAbortable
	// The ACL on the transactional ID is missing.
	resultDenied
	// EndTxn was not sent (again), since the transaction was found to have ended.
	resultNotNeeded
)

func (a endResult) String() string {
	return [...]string{"inconclusive", "done", "in doubt", "rejected", "abortable", "denied", "not needed"}[a]
}

// endFacts is what a session knows about the transaction it is about to end.
type endFacts struct {
	commit     bool // the call is a Commit, not an Abort
	resumed    bool // the session was resumed: another process is the writer
	prepared   bool // another process may have committed or aborted it
	endInDoubt bool // an EndTxn of this session got no response, or its response is in doubt
}

// next is what a session does after an attempt to end its transaction.
type next uint8

const (
	sendAgain   next = iota // resend EndTxn
	proceed                 // StateReady; a resumed session is closed
	mustAbort               // StateAbortableError: the transaction is open and is not committed
	failSession             // StateFatalError
	unresolved              // the same state, in which the same call may be repeated
)

func (n next) String() string {
	return [...]string{"send again", "proceed", "must abort", "fatal", "unresolved"}[n]
}

// conclusion is what follows from an attempt to end a transaction.
type conclusion struct {
	next    next
	verdict Verdict // Open while the outcome is undecided
	applied bool    // this request ended the transaction; its response has the next identity
	failed  bool    // the call returns an error
	fenced  bool    // another session has taken over
}

// flags returns the flags of the call's error, if any.
func (c conclusion) flags(f endFacts) flags {
	switch {
	case !c.failed:
		return 0
	case c.next == mustAbort:
		return isNotCommitted | isAbortable
	case c.next == unresolved:
		return isUnknown | flagIf(!f.commit && !f.prepared, isNotCommitted)
	}
	return flagIf(c.fenced, isFenced) | flagIf(c.next == failSession, isFatal) |
		flagIf(c.verdict == Aborted, isNotCommitted) | flagIf(c.verdict == Unknown, isUnknown)
}

var (
	// staysUnresolved fails the call, which the application may repeat.
	staysUnresolved = conclusion{next: unresolved, verdict: Open, failed: true}
	// commitRejected fails a Commit that certainly had no effect. The application must abort.
	commitRejected = conclusion{next: mustAbort, verdict: Open, failed: true}
)

// decide draws a conclusion from an EndTxn result and the evidence gathered afterward.
// found is empty if the result needs no evidence. last is true if EndTxn must not be sent
// again.
//
// docs/internals/outcomes.md is generated from this function. TestDecide checks it in
// every case.
func decide(f endFacts, a endResult, found finding, last bool) conclusion {
	wanted := Aborted
	if f.commit {
		wanted = Committed
	}
	// A rejection says nothing about an earlier commit by this session or another
	// process.
	maybeCommitted := f.commit && f.endInDoubt || f.prepared
	isUnverifiable := found.Verdict == Unknown && found.cannotDescribe
	isDoubtResolved := a == resultInDoubt && (found.Verdict == wanted || isUnverifiable)
	isCommitForbidden := f.commit && a == resultAbortable

	switch {
	case a == resultDone, isDoubtResolved:
		return conclusion{next: proceed, verdict: wanted, applied: true}
	case a == resultDenied && f.commit && !maybeCommitted:
		return commitRejected
	case a == resultInconclusive, a == resultDenied:
		return staysUnresolved
	case found.Verdict == Open && !last && !isCommitForbidden:
		return conclusion{next: sendAgain, verdict: Open}
	case f.commit && found.followsCommit:
		return conclusion{next: proceed, verdict: Nothing}
	case found.Verdict == Committed:
		return decideCommitted(f, a, found.owner)
	case found.Verdict == Aborted:
		return decideAborted(f, found.owner)
	}

	// The outcome is unknown, or the transaction is still open or has never had records.
	isEmptyCommit := f.commit && found.Verdict == Nothing
	hasLostID := found.owner == owner.Other || found.owner == owner.Nobody || found.owner == owner.Unknowable
	switch {
	case a == resultNotNeeded:
		return conclusion{next: unresolved, verdict: Unknown, failed: true}
	case maybeCommitted && found.owner == owner.Nobody:
		return conclusion{next: failSession, verdict: Unknown, failed: true}
	case maybeCommitted && !isEmptyCommit:
		return staysUnresolved
	case hasLostID:
		return conclusion{next: failSession, verdict: Aborted, failed: true, fenced: found.owner == owner.Other}
	case f.commit && f.resumed:
		return conclusion{next: proceed, verdict: Aborted, failed: true}
	case f.commit:
		return commitRejected
	case found.owner == owner.Us && found.Verdict != Open:
		// No commit of it was ever sent, and the coordinator has nothing to abort.
		return conclusion{next: proceed, verdict: Aborted}
	case found.cannotDescribe:
		// A retry would find no evidence either. Begin reinitializes, which aborts
		// whatever is open or fails.
		return conclusion{next: proceed, verdict: Aborted}
	}
	return staysUnresolved
}

// decideCommitted is decide for a transaction that was committed. The session can continue
// only if it still owns the transactional ID; a resumed one is done anyway.
func decideCommitted(f endFacts, a endResult, who owner.Who) conclusion {
	c := conclusion{next: proceed, verdict: Committed, failed: !f.commit}
	if a == resultNotNeeded {
		return c // the next Initialize determines the owner
	}
	c.fenced = who == owner.Other
	if who != owner.Us && !f.resumed {
		c.next = failSession
	}
	return c
}

// decideAborted is decide for a transaction that was aborted: by its coordinator at the
// timeout, by another process, or by a request of this session that got no response.
func decideAborted(f endFacts, who owner.Who) conclusion {
	fenced := who == owner.Other
	switch {
	case f.resumed:
		return conclusion{next: proceed, verdict: Aborted, failed: f.commit, fenced: f.commit && fenced}
	case fenced, who == owner.Nobody, who == owner.Unknowable:
		return conclusion{next: failSession, verdict: Aborted, failed: true, fenced: fenced}
	case f.commit:
		return conclusion{next: mustAbort, verdict: Aborted, failed: true}
	}
	return conclusion{next: proceed, verdict: Aborted}
}
