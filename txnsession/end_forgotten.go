package txnsession

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Kafka's coordinator can forget that it has added a partition or a group to a transaction, if that add was a retry:
//
//  1. Broker A logs the add, and loses its leadership when only B has copied that entry. The request fails.
//  2. B loads its whole log, including what is not replicated yet, and confirms the retry without another entry.
//  3. C becomes the coordinator, and the entry is truncated.
//
// The partition then gets no marker, and its records take the outcome of the ID's next transaction there.
//
// So once an add has failed, the session repeats all adds before every attempt of EndTxn, and sends that attempt to the
// broker that has confirmed them. Repeating them once is not enough, because B would confirm that too. EndTxn's own entry
// lists the partitions, and is replicated before the response.
//
// This needs TV2, where every end bumps the epoch, so that the coordinator rejects an add that comes too late. Before TV2,
// an add after an applied EndTxn would open another transaction, which hides the outcome and can time out. The same goes
// for a prepared transaction, which a committer may end without a new epoch.
//
// These cases remain. docs/reference/kafka-bugs.md sums them up for users.
//
//   - Transaction version 0 or 1. An add that follows an applied EndTxn would open a new transaction.
//   - A prepared transaction, and any committer. The committer does not know the partitions, and the writer does not
//     know whether the transaction has ended.
//   - A crash, a timeout, or Initialize during the transaction. The coordinator aborts only the partitions that it
//     remembers.
//   - A session that a pool, a loop or a relay replaces because it could not end its transaction. As after a crash, the
//     new session does not know the partitions.
//   - The repeated adds fail. An abort gives them half of its remaining time. A commit logs a warning and proceeds if a
//     working coordinator rejects them, or fails them for addRetryLimit.
//   - A commit after AddPartitions or KIP-1289's acknowledgements. The session could add only a part of the work again,
//     and would commit that part alone.
//   - An application's own participant that sends Produce requests. The session does not see that its add has failed,
//     unless the coordinator then rejects the commit.
//   - An abort of a partition or group that has confirmed no write. The abort marker could replace the lost marker of an
//     earlier commit.
//   - A commit whose whole transaction is forgotten, if the session lacks READ on the first topic that it wrote to. When
//     that transaction follows an abort or is past its timeout, the coordinator's state looks the same as if an operator
//     had aborted it, and only that topic shows which has happened. Commit logs a warning, and fails or reports an
//     unknown outcome.

// addRetryLimit is how long an add is retried at one broker. Clients need not send adds under TV2, so a broker or proxy
// that fails only them must not block EndTxn.
const addRetryLimit = 5 * time.Second

// repeatedAdds repeats the adds of one transaction before each attempt of its EndTxn.
type repeatedAdds struct {
	t           *transaction
	calls       []transport.Call // the partitions come first: offsets that were committed without them would lose records
	isForgotten bool             // a coordinator has shown that it lacks all of t
}

// addsToRepeatLocked returns the adds that must precede an EndTxn of t, or nil if there are none. s.mu is held.
//
// They include only partitions and groups that have accepted a write. In any other, the marker of t could replace a lost
// one, or wait for a dead leader: see work_register.go.
func (t *transaction) addsToRepeatLocked() *repeatedAdds {
	s := t.s
	rejectsLateAdds := t.tv2() && !t.isPrepared()
	if !t.hasFailedAdd || !rejectsLateAdds {
		return nil
	}
	var calls []transport.Call
	written := slices.Collect(maps.Keys(s.seqs)) // under TV2, they cover only this transaction
	if len(written) > 0 {
		var longAgo time.Time // a topic that is unknown after a write was deleted, so the call does not wait for it
		calls = append(calls, coordinator.AddPartitions(s.id, t.ident, written, longAgo))
	}
	groups := slices.Sorted(slices.Values(t.groups))
	for _, group := range slices.Compact(groups) {
		calls = append(calls, coordinator.AddOffsets(s.id, t.ident, group))
	}
	if len(calls) == 0 {
		return nil
	}
	return &repeatedAdds{t: t, calls: calls}
}

// beforeAbort repeats the adds, and returns the broker that must get the abort. node is the coordinator as last known.
//
// Close tries only once, and an abort of some partitions is better than none. So the adds get half of the remaining time,
// and use the lookup lane, where EndTxn cannot queue behind them.
func (a *repeatedAdds) beforeAbort(ctx context.Context, node int32) int32 {
	deadline, hasDeadline := ctx.Deadline()
	if hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	return a.send(ctx, a.t.s.tc.Lookup(), node).Node
}

// beforeCommit is beforeAbort for a commit, which must not succeed in part. It first queries the coordinator, and keeps
// trying while that broker is unavailable. It leaves lasting errors to EndTxn, whose response shows how t has ended.
func (a *repeatedAdds) beforeCommit(ctx context.Context, node int32) int32 {
	s := a.t.s
	describe := query.DescribeTransactionCall(transport.TxnCoordinator(s.id), s.id)
	for {
		described := s.lane.Do(ctx, limitRetries(describe))
		if described.Node >= 0 {
			node = described.Node
		}
		if !a.approveCommit(ctx, described) {
			return node
		}
		added := a.send(ctx, s.lane, node)
		node = added.Node
		hasEnded := added.Class == transport.ClassFenced || added.Class == transport.ClassFatal
		if added.Err == nil || hasEnded || ctx.Err() != nil {
			return node
		}
		isUnavailable := described.Class.Retries()
		mustPersist := isUnavailable || a.isForgotten
		isTransient := added.Class.Retries() && added.Code != kerr.UnknownTopicOrPartition.Code
		if !mustPersist || !isTransient {
			s.warnForgotten("cannot add a transaction's partitions again; if its coordinator has just moved twice, the commit may lack some", "err", added.Err)
			return node
		}
	}
}

// send sends the adds until one broker has confirmed them all, or one has failed. It returns the last result, whose Node
// is node unless the coordinator has moved.
func (a *repeatedAdds) send(ctx context.Context, lane *transport.Lane, node int32) (res transport.Result) {
	confirmed := 0
	for confirmed < len(a.calls) && res.Err == nil {
		res = lane.Do(ctx, limitRetries(a.calls[confirmed]))
		confirmed++
		hasMoved := res.Node >= 0 && res.Node != node
		if hasMoved {
			node = res.Node
			confirmed = 0
		}
	}
	res.Node = node
	return res
}

// limitRetries returns a copy of call whose retries also stop when it has failed at one broker for addRetryLimit. A
// deadline would not do: it could expire in a backoff, during which the coordinator has become ready for EndTxn.
func limitRetries(call transport.Call) transport.Call {
	var failingNode int32
	var failingSince time.Time
	stopsAnyway := call.StopIf
	call.StopIf = func(res transport.Result) bool {
		if stopsAnyway != nil && stopsAnyway(res) {
			return true
		}
		if failingSince.IsZero() || res.Node != failingNode {
			failingNode = res.Node
			failingSince = time.Now()
		}
		return time.Since(failingSince) >= addRetryLimit
	}
	return call
}

// approveCommit reports whether a commit that follows the adds would be complete. If the coordinator has forgotten the
// whole transaction, the adds open it again, whereas without them the commit is rejected. approveCommit logs and records that.
func (a *repeatedAdds) approveCommit(ctx context.Context, described transport.Result) bool {
	t, s := a.t, a.t.s
	s.mu.Lock()
	knowsAllWork := !t.hasOutsideWork
	s.mu.Unlock()

	st, err := coordinator.ReadDescribed(described, s.id)
	isMissing := err == nil && t.isMissingFrom(st)
	if isMissing { // a coordinator that was frozen and replaced lacks the transaction too
		st, err = coordinator.DescribeConfirmed(ctx, s.tc, s.id)
		if err != nil {
			return false
		}
		isMissing = t.isMissingFrom(st)
	}
	switch {
	case !isMissing:
		return knowsAllWork
	case !knowsAllWork, t.mayBeAbortedInPlace(ctx, st):
		s.warnForgotten("the coordinator has forgotten a transaction that cannot be reopened; its records may stay open")
		return false
	}
	s.warnForgotten("the coordinator has forgotten a transaction; adding its partitions again")
	a.isForgotten = true
	return true
}

// isMissingFrom reports whether a coordinator's state is still at the epoch of t, but has no open transaction.
func (t *transaction) isMissingFrom(st txnState) bool {
	return st.Identity() == t.ident && !st.IsOngoing()
}

// mayBeAbortedInPlace reports whether a tool may have aborted the records of t without bumping its epoch. st is the coordinator's state,
// which looks the same as if t were forgotten. A commit of the reopened transaction would succeed without its records.
func (t *transaction) mayBeAbortedInPlace(ctx context.Context, st txnState) bool {
	s := t.s
	s.mu.Lock()
	mayBeAbortedAsHanging := wait.Age(t.began) >= s.timeoutLocked()
	hasRecords := len(s.seqs) > 0
	s.mu.Unlock()
	if !hasRecords {
		return false // offsets have no marker to read, and losing them only repeats input that had no output
	}
	mayBeAbortedWithoutTV2 := st.IsAbort()
	if !mayBeAbortedAsHanging && !mayBeAbortedWithoutTV2 {
		return false
	}
	_, err := s.findMarker(ctx, t)
	isStillOpen := errors.Is(err, errNoMarker)
	return !isStillOpen
}

// recordFailedAdd records that the coordinator may have logged an add of t without confirming it.
func (t *transaction) recordFailedAdd() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.hasFailedAdd = true
}

// warnForgotten logs msg as a warning once a minute, and otherwise at DEBUG. Each transactional ID has its own limit,
// because an operator needs every ID whose records may stay open.
func (s *Session) warnForgotten(msg string, keyvals ...any) {
	level := s.tc.Warnings().Level(msg + s.id)
	s.tc.Logger().Log(level, msg, append([]any{"transactional_id", s.id}, keyvals...)...)
}
