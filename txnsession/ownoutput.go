package txnsession

import "github.com/twmb/franz-go/pkg/kgo"

// warnOfOwnOutputLocked warns if the transaction both writes to a topic and commits offsets
// for it. Forwarding a polled record without setting its topic writes it back to the
// input, in an infinite loop. Some applications do this deliberately for retries, so it
// is only a warning, logged once per session. s.mu is held.
func (t *transaction) warnOfOwnOutputLocked(topic string) {
	if t.s.warnedOwnOutput || !t.consumed[topic] {
		return
	}
	for p := range t.owners {
		if p.Topic == topic {
			t.s.warnedOwnOutput = true
			t.s.tc.Logger().Log(kgo.LogLevelWarn, "a transaction writes to a topic that it also consumes; unless this is intended, set the Topic of records that you forward",
				"transactional_id", t.s.id, "topic", topic)
			return
		}
	}
}

// consumesLocked records the topics of consumed offsets. s.mu is held.
func (t *transaction) consumesLocked(offsets map[string]map[int32]kgo.EpochOffset) {
	if t.s.warnedOwnOutput {
		return
	}
	if t.consumed == nil {
		t.consumed = make(map[string]bool, len(offsets))
	}
	for topic := range offsets {
		t.consumed[topic] = true
		t.warnOfOwnOutputLocked(topic)
	}
}
