package txnsession

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/polls"
)

// warnOfSkippedPolls warns if offsets pass records that were polled, aborted and not rewound. It does nothing for
// a consumer that PolledBy has never seen, such as a loop's.
func (t *transaction) warnOfSkippedPolls(group GroupMetadata, offsets polls.Offsets) {
	history := polls.Find(group.consumer)
	if history == nil {
		return
	}
	s := t.s
	s.mu.Lock()
	if t.fate == nil {
		t.fate = new(polls.Fate)
	}
	fate := t.fate
	s.mu.Unlock()

	const text = "the offsets pass records that were polled before an abort and not rewound; " +
		"if the aborted transaction had their output, it is lost: call Polled.Rewind after each abort"
	for topic, parts := range offsets {
		for part, next := range parts {
			skipped, ok := history.Uncommitted.Send(partition{Topic: topic, Index: part}, next.Offset, fate, s.aborts)
			if ok && s.tc.Warnings().IsDue(text+group.Group) {
				s.tc.Logger().Log(kgo.LogLevelWarn, text, "transactional_id", s.id, "group", group.Group,
					"topic", topic, "partition", part, "first_offset", skipped.First, "last_offset", skipped.Last)
			}
		}
	}
}

// reportEndToPollsLocked makes the verdict on t known to the consumers' histories. s.mu is held.
func (t *transaction) reportEndToPollsLocked() {
	isCommitted := t.hasEndedAsLocked(true)
	isAborted := !isCommitted && t.verdict != Unknown
	if isAborted {
		t.s.aborts.Add()
	}
	if t.fate != nil {
		t.fate.Settle(isCommitted, isAborted)
	}
}
