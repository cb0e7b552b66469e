package txnsession

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Under TV2, the end of a transaction of epoch 3 leaves the coordinator at epoch 4, with that transaction's outcome.
// It stays so until epoch 4 has a record. This file prevents the following sequence:
//
//  1. A writer hands off epoch 4 without Prepare, while its records linger or have failed.
//  2. A resumed session finds a commit at epoch 4. An older client, such as Flink's committer, leaves the same state
//     when it commits a transaction of epoch 4, so the session reports Committed.
//
// The partitions tell the two apart. Commit still returns nil, since a hand-off may be empty on purpose.

// mayReportPrevious reports whether the outcome in st may be that of the transaction before v, and no record or start
// time of v is known that could tell the two apart.
func (v view) mayReportPrevious(st txnState) bool {
	hasEndedAtItsEpoch := st.Identity() == v.ident && endOf(st) != Unknown
	isBareIdentity := v.isResumed() && v.witness.Topic == "" && v.startMillis == 0
	return v.tv2 && hasEndedAtItsEpoch && isBareIdentity
}

// showsEmptyEpoch reports whether the writer's epoch has no records, and the coordinator's last transaction, which
// st describes, has had the epoch before. A marker from before that transaction's start proves nothing: the
// transaction may have had only offsets, or records in a topic that the session may not read.
func (o *outcomeProof) showsEmptyEpoch(ctx context.Context, st txnState) bool {
	states, _ := o.producerStates(ctx) // one partition's marker is enough
	previous := identity{ID: o.writer.ID, Epoch: o.writer.Epoch - 1}
	isOfPreviousEpoch := false // a partition shows that the coordinator's last transaction had the previous epoch
	for _, p := range states {
		isOpen := p.CurrentTxnStartOffset >= 0
		hasRecords := p.LastSequence >= 0 || isOpen
		awaitsMarker := isStateOf(p, previous) && isOpen && st.IsWritingMarkers()
		hasMarker := isStateOf(p, o.writer) && p.Topic != coordinator.OffsetsTopic && p.LastTimestamp >= o.startMillis
		if isStateOf(p, o.writer) && hasRecords {
			return false
		}
		isOfPreviousEpoch = isOfPreviousEpoch || awaitsMarker || hasMarker
	}
	return isOfPreviousEpoch
}

// emptyEpochFinding returns the finding for a transaction that has never reached the coordinator, and warns of it.
func (s *Session) emptyEpochFinding(st txnState) finding {
	const text = "a resumed transaction has no records; unless it is meant to be empty, " +
		"its writer has handed it off without Prepare, and the records are not committed"
	if s.tc.Warnings().IsDue(text) {
		s.tc.Logger().Log(kgo.LogLevelWarn, text, "transactional_id", s.id, "producer_id", st.ProducerID, "producer_epoch", st.ProducerEpoch)
	}
	evidence := Evidence{
		Source: "describe", ProducerEpoch: st.ProducerEpoch,
		Text: "the epoch has no records, and the coordinator's outcome is that of the previous transaction",
	}
	return finding{Outcome: Outcome{Nothing, evidence}, followsCommit: st.IsCommit()}
}
