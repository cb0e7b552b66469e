package txnsession

import "errors"

// A committer repeats a Commit whose outcome is unknown, and its writers wait for the result. This file lets it stop
// if no retry can help:
//
//  1. A recovery commits a checkpoint that has only a producer ID and an epoch, and initializes the ID.
//  2. The process dies before its next checkpoint, so the next recovery commits the same one.
//  3. The coordinator reports a later epoch, and there is no witness after which to look for the marker.
//
// Giving up too early would send an operator to check the output by hand. So a witness that is only unreadable, for
// lack of an ACL or a leader, does not count as lost.

// isLost reports whether no later query can find the transaction's outcome. st is the coordinator's state, which does
// not show it, and searchErr is the result of the search for its marker.
func (v view) isLost(st txnState, searchErr error) bool {
	lacksWitness := errors.Is(searchErr, errNoWitness) || errors.Is(searchErr, errWitnessGone)
	return lacksWitness && v.isSupersededIn(st)
}

// isSupersededIn reports whether st is about a later transaction or initialization of the ID.
func (v view) isSupersededIn(st txnState) bool {
	now := st.Identity()
	hasStart := v.startMillis != 0
	// An outcome at the next epoch may yet be proven to be this transaction's: see outcome_proof.go.
	awaitsProof := v.tv2 && !hasStart && !v.hasKeptEpoch && v.ident.LeadsTo(now)
	switch {
	case now == v.ident:
		return hasStart && st.StartTimestamp > v.startMillis
	case st.IsOngoing() && hasStart && st.StartTimestamp == v.startMillis:
		return false // a coordinator that aborts a transaction bumps the epoch before it stores the abort
	case awaitsProof:
		return st.IsOngoing() || st.IsEmpty()
	}
	return now.ID != v.ident.ID || now.Epoch > v.ident.Epoch
}

// lostOutcomeError adds ErrOutcomeLost to the cause of a resumed Commit's error. It is reported with hasOwnAdvice,
// since the list of allowed calls would suggest another Commit.
func lostOutcomeError(cause error) error {
	const text = "the outcome is lost, because the transactional ID has been used since, and no record of the transaction " +
		"can show its marker; do not retry or write the records again: check whether another process has recorded the outcome, or else check the output: "
	return &messageError{text + causeText(cause), []error{ErrOutcomeLost, cause}}
}
