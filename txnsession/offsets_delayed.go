package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Offsets have no sequence numbers, so a broker cannot recognize a delayed copy of a TxnOffsetCommit. Before Kafka 3.7,
// it accepts one even after the commit:
//
//  1. A TxnOffsetCommit is delayed in the network. Its retry succeeds, and the transaction commits.
//  2. The delayed copy arrives. The offsets are pending again, so no member can start on their partitions.
//  3. The ID's next transaction with that group commits them, even if the group has advanced meanwhile.
//
// So Commit then opens an empty transaction with that group, and aborts it with a new epoch, as end_fencing.go does. The
// marker discards a copy that has arrived, and its epoch rejects a later one. Failing the transaction in step 1 would
// be simpler, but would turn a broker's restart into an error for the application.

// offsetsFenceLimit is how long fenceDelayedOffsets may delay a call that has succeeded.
const offsetsFenceLimit = 5 * time.Second

const (
	offsetsMayStayPending = "a request with offsets got no response, and before Kafka 3.7 it can still arrive after the commit " +
		`and rewind or block the group; if its members cannot start, find those offsets with "ktxn hanging", and abort them`
	offsetsMayBeReplaced = "a request with offsets got no response, and would replace newer offsets of its transaction if it still arrived; " +
		"to rule out duplicates, send only one offset per partition and transaction"
)

var (
	errRecoveryNeedsEpoch = errors.New("the transaction is prepared, and a recovery may need its epoch")
	errCannotLearnEpoch   = errors.New("before Kafka 3.0, a session cannot learn its epoch after an abort by the coordinator")
)

// lostOffsets has, for each group, the offsets of a transaction's requests that got no response. Of several offsets for
// one partition, it keeps the first.
type lostOffsets map[string]map[partition]int64

// recordOffsetsSent records a TxnOffsetCommit that may still arrive, and warns if an earlier one could replace it.
// That is possible on every Kafka release, until the transaction's marker is written.
func (t *transaction) recordOffsetsSent(call *offsetsCall, isLost bool) {
	s := t.s
	s.mu.Lock()
	if isLost {
		t.doubtsLocked().lost.add(call)
	}
	mayBeReplaced := t.doubts != nil && t.doubts.lost.contradicts(call)
	s.mu.Unlock()
	if mayBeReplaced {
		s.tc.Logger().Log(s.tc.Warnings().Level(offsetsMayBeReplaced), offsetsMayBeReplaced, "transactional_id", s.id, "group", call.group)
	}
}

func (l lostOffsets) add(call *offsetsCall) {
	ofGroup := l[call.group]
	if ofGroup == nil {
		ofGroup = make(map[partition]int64)
		l[call.group] = ofGroup
	}
	for topic, parts := range call.offsets {
		for index, at := range parts {
			key := partition{Topic: topic, Index: index}
			if _, ok := ofGroup[key]; !ok {
				ofGroup[key] = at.Offset
			}
		}
	}
}

// contradicts reports whether a lost request has a different offset from call's for one of its partitions.
func (l lostOffsets) contradicts(call *offsetsCall) bool {
	for key, lost := range l[call.group] {
		if at, ok := call.offsets[key.Topic][key.Index]; ok && at.Offset != lost {
			return true
		}
	}
	return false
}

// fenceDelayedOffsets keeps a delayed TxnOffsetCommit of t from taking effect after t's commit, or warns that it cannot.
// t is prepared or committed, and the caller holds the slot.
func (s *Session) fenceDelayedOffsets(ctx context.Context, t *transaction) {
	s.mu.Lock()
	doubts := t.doubts
	t.doubts = nil // a prepared transaction gets only one warning
	failure := s.err
	hasLostID := s.state == StateFatalError
	isPrepared := t.isPrepared()
	s.mu.Unlock()
	mayWriteLate := doubts != nil && len(doubts.lost) > 0
	if !mayWriteLate || t.tv2() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, offsetsFenceLimit)
	defer cancel()
	versions, err := s.tc.CoordinatorVersions(ctx, s.id)
	switch {
	case err != nil:
		// The release is unknown, so the warning may apply.
	case !versions.AcceptsDelayedWrites():
		return
	case s.tc.HasSeenAffectedRelease():
		return // the cluster only looks old because of kgo.MaxVersions, and an abort could replace t's lost marker
	case hasLostID:
		err = failure
	case isPrepared:
		err = errRecoveryNeedsEpoch
	case versions.CannotDescribe():
		err = errCannotLearnEpoch
	default:
		err = s.abortEmpty(ctx, t.ident, doubts.lost)
	}
	if err != nil {
		s.tc.Logger().Log(kgo.LogLevelWarn, offsetsMayStayPending, "transactional_id", s.id, "err", err)
	}
}

// abortEmpty opens an empty transaction with the groups of lost, and aborts it with a new epoch.
func (s *Session) abortEmpty(ctx context.Context, held identity, lost lostOffsets) error {
	for group := range lost {
		if err := s.addToEmpty(ctx, held, group); err != nil {
			return err
		}
	}
	s.bumpEpoch(ctx, held) // if this fails, the next Begin or the timeout writes the same markers
	return nil
}

// addToEmpty adds a group to the empty transaction of held. It records when that was opened, so that the session does
// not mistake its timeout for a takeover.
func (s *Session) addToEmpty(ctx context.Context, held identity, group string) error {
	opening := coordinator.Opening{From: time.Now()}
	res := s.lane.Do(ctx, coordinator.AddOffsets(s.id, held, group))
	switch {
	case res.Err == nil:
		opening.By = time.Now()
	case res.NoResponse:
		opening.By = res.LostAt
	default:
		return res.Err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	isFirst := s.tenure.EmptyOf(held) == nil
	if isFirst {
		s.tenure.RecordEmpty(held, opening)
	}
	return res.Err
}
