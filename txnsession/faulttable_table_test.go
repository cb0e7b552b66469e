package txnsession_test

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	uninit     = txnsession.StateUninitialized
	isReady    = txnsession.StateReady
	inTxn      = txnsession.StateInTransaction
	prepared   = txnsession.StatePrepared
	committing = txnsession.StateCommitting
	aborting   = txnsession.StateAborting
	mustAbort  = txnsession.StateAbortableError
	dead       = txnsession.StateFatalError
	closed     = txnsession.StateClosed
)

// scenarios is the table: every request that a session sends, in every way in
// which it does.
var scenarios = []*scenario{
	{name: "initialize", key: kmsg.FindCoordinator, setup: fresh, call: callInitialize,
		ok: ok(isReady), rejected: queryFailed(uninit), cut: queryFailed(uninit)},
	{name: "resume and commit", key: kmsg.FindCoordinator, brief: true, setup: resumed, call: callCommit,
		ok: ok(closed), rejected: queryFailed(prepared), cut: queryFailed(prepared)},
	{name: "send offsets", key: kmsg.FindCoordinator, brief: true, txnVersion: onlyTV2, setup: open, call: callSendOffsets,
		ok: ok(inTxn), rejected: workRejected(kmsg.TxnOffsetCommit), cut: stays(inTxn, neverSent), blocks: true},
	{name: "send offsets", key: kmsg.FindCoordinator, brief: true, txnVersion: onlyTV0, setup: open, call: callSendOffsets,
		ok: ok(inTxn), rejected: workRejected(kmsg.TxnOffsetCommit), cut: lookupCut, blocks: true},
	{name: "commit", key: kmsg.FindCoordinator, brief: true, setup: lookedUp, call: callCommit,
		ok: ok(isReady), rejected: queryFailed(inTxn), cut: queryFailed(inTxn)},
	{name: "abort", key: kmsg.FindCoordinator, brief: true, setup: lookedUp, call: callAbort,
		ok: ok(isReady), rejected: stays(mustAbort, abortable|notCommitted|neverSent), cut: stays(mustAbort, abortable|notCommitted|neverSent)},
	{name: "commit at a coordinator that moved", key: kmsg.FindCoordinator, brief: true, setup: moved, call: callCommit,
		ok: ok(isReady), rejected: stays(committing, unknown), cut: endCut(inTxn, committing, 0)},

	{name: "initialize", key: kmsg.ApiVersions, ours: ofSession, setup: fresh, call: callInitialize,
		ok: ok(isReady), rejected: strange(ok(isReady), queryFailed(uninit)), cut: queryFailed(uninit), repeats: true},
	{name: "resume and commit", key: kmsg.ApiVersions, brief: true, ours: ofSession, setup: resumed, call: callCommit,
		ok: ok(closed), rejected: strange(ok(closed), queryFailed(prepared)), cut: queryFailed(prepared), repeats: true},
	{name: "initialize over a new connection", key: kmsg.ApiVersions, brief: true, ours: ofConnection, setup: fresh, call: callInitialize,
		ok: ok(isReady), rejected: negotiated(ok(isReady), queryFailed(uninit)), cut: queryFailed(uninit), anyRetry: true, repeats: true,
		insist: true, spare: true},

	{name: "initialize", key: kmsg.InitProducerID, setup: fresh, call: callInitialize, writes: true,
		ok: ok(isReady), rejected: takeoverRejected, cut: initCut(uninit)},
	{name: "initialize again", key: kmsg.InitProducerID, brief: true, setup: again, call: callInitialize, writes: true,
		ok: ok(isReady), rejected: initRejected(0), cut: initCut(isReady)},
	{name: "initialize to recover", key: kmsg.InitProducerID, brief: true, setup: failed, call: callInitialize, writes: true,
		ok: ok(isReady), rejected: initRejected(notCommitted), cut: initCut(mustAbort)},
	{name: "begin after an open end", key: kmsg.InitProducerID, brief: true, txnVersion: onlyTV0, setup: ambiguous, call: callBegin, writes: true,
		ok: ok(inTxn), rejected: initRejected(0), cut: initCut(isReady)},

	{name: "add partitions", key: kmsg.AddPartitionsToTxn, txnVersion: onlyTV0, setup: open, call: callAddPartitions, writes: true,
		ok: ok(inTxn), rejected: workRejected(kmsg.AddPartitionsToTxn), cut: partitionsCut},
	{name: "own a partition", key: kmsg.AddPartitionsToTxn, brief: true, txnVersion: onlyTV0, setup: begun, call: callHold, writes: true,
		ok: ok(inTxn), rejected: workRejected(kmsg.AddPartitionsToTxn), cut: partitionsCut},
	{name: "send offsets", key: kmsg.AddOffsetsToTxn, txnVersion: onlyTV0, setup: open, call: callSendOffsets, writes: true,
		ok: ok(inTxn), rejected: workRejected(kmsg.AddOffsetsToTxn), cut: offsetsCut, blocks: true},
	{name: "send offsets", key: kmsg.TxnOffsetCommit, setup: open, call: callSendOffsets, writes: true,
		ok: ok(inTxn), rejected: workRejected(kmsg.TxnOffsetCommit), cut: offsetsCut, blocks: true},

	{name: "commit", key: kmsg.EndTxn, setup: open, call: callCommit, writes: true, seconds: true,
		ok: ok(isReady), rejected: commitRejected, cut: endCut(inTxn, committing, 0)},
	{name: "commit what was prepared", key: kmsg.EndTxn, brief: true, setup: preparedHere, call: callCommit, writes: true, seconds: true,
		ok: ok(isReady), rejected: preparedCommitRejected(isReady), cut: endCut(prepared, committing, 0)},
	{name: "resume and commit", key: kmsg.EndTxn, brief: true, setup: resumed, call: callCommit, writes: true, seconds: true, looks: true,
		ok: ok(closed), rejected: preparedCommitRejected(closed), cut: endCut(prepared, committing, 0)},
	{name: "committer", key: kmsg.EndTxn, brief: true, setup: preparedHere, call: callCommitter, writes: true, seconds: true, looks: true,
		ok: ok(prepared), rejected: elsewhere(preparedCommitRejected(closed)), cut: elsewhere(endCut(prepared, committing, 0))},
	{name: "abort", key: kmsg.EndTxn, setup: open, call: callAbort, writes: true, seconds: true,
		ok: ok(isReady), rejected: abortRejected, cut: endCut(mustAbort, aborting, notCommitted)},
	{name: "abort what failed", key: kmsg.EndTxn, brief: true, setup: failed, call: callAbort, writes: true, seconds: true,
		ok: ok(isReady), rejected: abortRejected, cut: endCut(mustAbort, aborting, notCommitted)},
	{name: "abort what was prepared", key: kmsg.EndTxn, brief: true, setup: preparedHere, call: callAbort, writes: true, seconds: true,
		ok: ok(isReady), rejected: preparedAbortRejected(isReady), cut: endCut(prepared, aborting, 0)},
	{name: "resume and abort", key: kmsg.EndTxn, brief: true, setup: resumed, call: callAbort, writes: true, seconds: true, looks: true,
		ok: ok(closed), rejected: preparedAbortRejected(closed), cut: endCut(prepared, aborting, 0)},

	{name: "outcome of an open transaction", key: kmsg.DescribeTransactions, brief: true, setup: open, call: callOutcome,
		ok: verdict(inTxn, txnsession.Open), rejected: finds(inTxn, txnsession.Unknown), cut: stays(inTxn, 0)},
	{name: "outcome of an unresolved commit", key: kmsg.DescribeTransactions, setup: unresolved, call: callOutcome,
		ok: verdict(committing, txnsession.Committed), rejected: finds(committing, txnsession.Committed), cut: stays(committing, 0)},
	{name: "prepare", key: kmsg.DescribeTransactions, brief: true, txnVersion: onlyTV0, setup: open, call: callPrepare,
		ok: ok(prepared), rejected: startRejected, cut: queryFailed(inTxn)},
	{name: "resume and commit", key: kmsg.DescribeTransactions, brief: true, txnVersion: onlyTV0, setup: resumed, call: callCommit,
		ok: ok(closed), rejected: startForgotten, cut: queryFailed(prepared), repeats: true},
	{name: "resume and commit", key: kmsg.DescribeProducers, txnVersion: onlyTV0, setup: resumed, call: callCommit,
		ok: ok(closed), rejected: witnessRejected, cut: queryFailed(prepared), skip: leaderGone, noRefresh: true},
	{name: "work after a commit", key: kmsg.DescribeTransactions, brief: true, txnVersion: onlyTV2, setup: again, call: callNext,
		ok: ok(inTxn), rejected: passes(inTxn), repeats: true},

	{name: "leftovers", key: kmsg.ListTransactions, setup: open, call: callLeftovers, insist: true,
		ok: ok(inTxn), rejected: elsewhereFails(inTxn), cut: elsewhereFails(inTxn)},

	{name: "outcome by a marker", key: kmsg.Metadata, ours: forTopic, setup: forgotten, call: callOutcome, insist: true,
		ok: verdict(committing, txnsession.Committed), cut: stays(committing, 0),
		rejected: strange(verdict(committing, txnsession.Committed), finds(committing, txnsession.Unknown))},
	{name: "send offsets", key: kmsg.Metadata, brief: true, txnVersion: onlyTV2, ours: forTopic, setup: open, call: callSendOffsets, insist: true,
		ok: ok(inTxn), rejected: passes(inTxn), blocks: true},
	{name: "outcome by a marker", key: kmsg.Fetch, setup: forgotten, call: callOutcome, insist: true,
		ok: verdict(committing, txnsession.Committed), rejected: finds(committing, txnsession.Unknown), cut: stays(committing, 0)},

	{name: "heartbeat", key: wire.TxnHeartbeatKey, setup: beating, call: callHeartbeat, behind: respondToHeartbeats, writes: true,
		ok: ok(inTxn), rejected: beatRejected, cut: beatCut, skip: needsBroker},

	{name: "commit flushes", key: kmsg.Produce, setup: holding, call: callCommit,
		ok: ok(isReady), rejected: flushRejected, cut: flushCut},
	{name: "abort after a flush was cut short", key: kmsg.Produce, setup: holding, call: callCommit,
		ok: ok(isReady), cut: stays(inTxn, neverSent), proceed: abortCutFlush,
		skip: func(f fault) bool { return f.end == endNever || f.row != nil }},
}

func verdict(state txnsession.State, v txnsession.Verdict) want {
	return want{state: state, verdict: v}
}

// stays: an error with these flags, whatever the code.
func stays(state txnsession.State, f flags) func(fault) want {
	return func(fault) want { return fails(state, f) }
}

// passes: the response does not matter.
func passes(state txnsession.State) func(fault) want {
	return func(fault) want { return ok(state) }
}

// finds: the response does not matter, since the session has other evidence.
func finds(state txnsession.State, v txnsession.Verdict) func(fault) want {
	return func(fault) want { return verdict(state, v) }
}

// queryFailed: a preliminary query failed, so the request that changes state was never
// sent.
func queryFailed(state txnsession.State) func(fault) want { return stays(state, neverSent) }

// initRejected is what InitProducerId's rejections lead to. held are the flags
// about the last transaction where the session is lost.
func initRejected(held flags) func(fault) want {
	return func(f fault) want {
		switch f.row.Class {
		case transport.ClassFenced:
			return fails(dead, fatal|fenced|held)
		case transport.ClassFatal:
			return fails(dead, fatal|held)
		}
		return fails(uninit, 0) // Initialize may be called again
	}
}

// takeoverRejected: a takeover names no epoch, so that none of its responses fences.
func takeoverRejected(f fault) want {
	if f.row.Class == transport.ClassFenced {
		return fails(uninit, 0)
	}
	return initRejected(notCommitted)(f)
}

// initCut: before is the state if nothing was sent.
func initCut(before txnsession.State) func(fault) want {
	return func(f fault) want {
		if f.down {
			return fails(before, neverSent)
		}
		return fails(uninit, 0)
	}
}

// workRejected is what the rejections of a transaction's work lead to, by the rows
// of key.
func workRejected(key kmsg.Key) func(fault) want {
	return func(f fault) want {
		switch transport.Classify(int16(key), f.code) {
		case transport.ClassFenced:
			return fails(dead, fatal|fenced|notCommitted)
		case transport.ClassFatal:
			return fails(dead, fatal|notCommitted)
		}
		return fails(mustAbort, abortable|notCommitted)
	}
}

// partitionsCut: the request continues without the caller.
func partitionsCut(fault) want {
	w := fails(inTxn, 0)
	w.other = true
	return w
}

// offsetsCut: what was cut short may be repeated, and must be; what the broker
// has turned down all the time has failed.
func offsetsCut(f fault) want {
	switch {
	case f.down:
		return fails(inTxn, neverSent)
	case f.row != nil && !f.row.MaybeApplied:
		return fails(mustAbort, abortable|notCommitted)
	}
	return fails(inTxn, 0)
}

// lookupCut: before TV2 AddOffsetsToTxn goes before the group's lookup.
func lookupCut(f fault) want {
	if f.down {
		return fails(inTxn, neverSent)
	}
	return fails(inTxn, 0)
}

// endCut: before is the state if nothing was written. certain are the flags of
// the direction.
func endCut(before, after txnsession.State, certain flags) func(fault) want {
	return func(f fault) want {
		if !f.down {
			return fails(after, unknown|certain)
		}
		if before == mustAbort {
			return fails(before, neverSent|certain|abortable)
		}
		return fails(before, neverSent|certain)
	}
}

// commitRejected: the commit of a session that only it can end.
func commitRejected(f fault) want {
	switch kind := endKind(f.code); {
	case kind == endDenied && f.first == noFirst, kind == endAbortable && f.first == noFirst:
		return fails(mustAbort, abortable|notCommitted)
	case kind == endOther, kind == endDenied, kind == endAbortable && f.first == firstCut:
		return fails(committing, unknown)
	}
	return ok(isReady) // found to be committed, or to be open and committed then
}

// preparedCommitRejected: a commit that another process may have ended. done is
// the state once it is committed.
func preparedCommitRejected(done txnsession.State) func(fault) want {
	return func(f fault) want {
		switch kind := endKind(f.code); {
		case kind == endOther, kind == endDenied, kind == endAbortable && f.first != firstLost:
			return fails(committing, unknown)
		}
		return ok(done)
	}
}

// abortRejected: nothing of the transaction will be visible, in any case.
func abortRejected(f fault) want {
	switch endKind(f.code) {
	case endOther, endDenied:
		return fails(aborting, unknown|notCommitted)
	}
	return ok(isReady)
}

// preparedAbortRejected: an abort of what another process may have committed.
func preparedAbortRejected(done txnsession.State) func(fault) want {
	return func(f fault) want {
		switch endKind(f.code) {
		case endOther, endDenied:
			return fails(aborting, unknown)
		}
		return ok(done)
	}
}

// endKinds are the responses to an EndTxn that a session examines further.
type endKinds uint8

const (
	endOther     endKinds = iota
	endNot                // this request did not end it
	endAbortable          // the broker requires an abort
	endDenied             // no access: nothing was done
	endFenced             // a newer epoch is known
	endLost               // the ID is forgotten
)

func endKind(code int16) endKinds {
	switch code {
	case kerr.InvalidTxnState.Code:
		return endNot
	case kerr.TransactionAbortable.Code:
		return endAbortable
	case kerr.TransactionalIDAuthorizationFailed.Code:
		return endDenied
	case kerr.ProducerFenced.Code, kerr.InvalidProducerEpoch.Code:
		return endFenced
	case kerr.InvalidProducerIDMapping.Code:
		return endLost
	}
	return endOther
}

// elsewhere: the call is not one of the cell's session.
func elsewhere(of func(fault) want) func(fault) want {
	return func(f fault) want {
		w := of(f)
		w.inError, w.state = w.state.String(), prepared
		return w
	}
}

func elsewhereFails(state txnsession.State) func(fault) want {
	return func(fault) want {
		w := fails(state, 0)
		w.inError = noSession
		return w
	}
}

// flushCut: the participant continues when Commit is called again.
func flushCut(fault) want {
	w := fails(inTxn, neverSent)
	w.other = true
	return w
}

// strange: a code that kgo does not know is reported as UNKNOWN_SERVER_ERROR, which is
// retried.
func strange(passed want, rejected func(fault) want) func(fault) want {
	return func(f fault) want {
		if f.code == faulttable.UnknownCode {
			return passed
		}
		return rejected(f)
	}
}

// negotiated: kgo retries with a lower version.
func negotiated(passed want, rejected func(fault) want) func(fault) want {
	return func(f fault) want {
		if f.code == kerr.UnsupportedVersion.Code {
			return passed
		}
		return strange(passed, rejected)(f)
	}
}

// witnessRejected: a witness that nobody may look at is taken for what the
// coordinator says it is.
func witnessRejected(f fault) want {
	switch f.row.Class {
	case transport.ClassDenied, transport.ClassUnsupported:
		return ok(closed)
	}
	return fails(prepared, neverSent)
}

// startForgotten: that an ID is forgotten is believed when it is said twice.
func startForgotten(f fault) want {
	if f.code == kerr.TransactionalIDNotFound.Code {
		return ok(closed)
	}
	return queryFailed(prepared)(f)
}

// startRejected: if the start time is unavailable, the transaction is prepared without it.
func startRejected(f fault) want {
	if f.row.Class == transport.ClassUnsupported {
		return ok(prepared)
	}
	return queryFailed(inTxn)(f)
}

// leaderGone: the request is not retried, so there is no event after which to cancel the
// call.
func leaderGone(f fault) bool {
	return f.name == "refused" || f.end != endNever && f.row != nil && f.row.Class == transport.ClassRefresh
}

// flushRejected: what a participant reports, by the rows of Produce.
func flushRejected(f fault) want {
	w := workRejected(kmsg.Produce)(f)
	w.flags |= neverSent
	return w
}
