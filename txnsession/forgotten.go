package txnsession

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/wait"
)

// A coordinator that moves twice in quick succession can forget a transaction whose records are written:
//
//  1. Broker A logs that the transaction has begun, and loses its leadership when only B has copied that entry.
//  2. B loads its whole log, including what is not replicated yet. It lets the leaders accept the records without
//     another entry, because it has their partitions already.
//  3. C becomes the coordinator, and the entry is truncated.
//
// C rejects the commit, and no timeout ever ends the transaction. An abort would write no marker, so the records would
// take the outcome of the ID's next transaction in their partitions. The session therefore adds those partitions again,
// and then repeats the EndTxn.
//
// That needs TV2, where an unchanged epoch shows that the transaction has not ended. It must also take a single request,
// or a delayed EndTxn could commit records without their offsets. docs/compatibility.md lists the cases that remain.

// showsForgotten reports whether the coordinator's state st lacks a transaction that it has registered and never ended.
func (v view) showsForgotten(st txnState, found finding) bool {
	isOnlyOurs := v.tv2 && v.registered && !v.isPrepared()
	isMissing := found.Verdict == Unknown && st.Identity() == v.ident && !st.IsOngoing()
	mayBeAbortedInPlace := st.IsAbort() && !found.lacksMarker // by a tool that uses the pre-TV2 protocol
	return isOnlyOurs && isMissing && !mayBeAbortedInPlace
}

// reopen adds the partitions of the forgotten t again, and reports whether the coordinator has accepted them.
func (t *transaction) reopen(ctx context.Context) bool {
	s := t.s
	s.mu.Lock()
	written := slices.Collect(maps.Keys(s.seqs)) // under TV2, they cover only this transaction
	hasOtherWork := len(t.groups) > 0 || t.staged || t.hasOutsideWrites
	timeLeft := s.timeoutLocked() - wait.Age(t.began) // afterward, an operator may have aborted it as hanging
	s.mu.Unlock()
	if hasOtherWork || len(written) == 0 || timeLeft <= 0 {
		s.warnForgotten("the coordinator has forgotten a transaction that cannot be reopened; its records may stay open")
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, timeLeft)
	defer cancel()
	res := s.lane.Do(ctx, coordinator.AddPartitions(s.id, t.ident, written, time.Now()))
	if res.Err != nil {
		s.warnForgotten("the coordinator has forgotten a transaction, and adding its partitions again failed; its records may stay open",
			"err", res.Err)
		return false
	}
	s.warnForgotten("the coordinator has forgotten a transaction, so its partitions were added again")
	return true
}

// warnForgotten logs msg as a warning once a minute, and otherwise at DEBUG. Each transactional ID has its own limit,
// because an operator needs every ID whose records may stay open.
func (s *Session) warnForgotten(msg string, keyvals ...any) {
	level := s.tc.Warnings().Level(msg + s.id)
	s.tc.Logger().Log(level, msg, append([]any{"transactional_id", s.id}, keyvals...)...)
}
