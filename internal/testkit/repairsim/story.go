package repairsim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/markerloss"
)

// story is the history of a loss. A is the transaction that has lost its marker, and B a later one of its ID.
type story struct {
	markerloss.Loss
	*history

	w       *world
	at      topicPartition
	owner   string
	canRead bool
	until   time.Time // when A was decided, or now

	write request   // A's first write to the partition
	after []request // the ID's requests from that write until the decision
}

func (w *world) storyOf(l markerloss.Loss) *story {
	s := &story{Loss: l, history: w.history.snapshot(), w: w, at: topicPartition{l.Topic, l.Partition}, owner: w.ownerOf(l.Lost.TransactionalID), until: l.Decider.At}
	if l.IsOpen() {
		s.until = time.Now()
	}
	s.canRead = slices.Contains(w.logs(), l.Topic) || l.Topic == offsetsTopic && w.readOffsets || l.Topic != offsetsTopic && w.readTopics
	ofID := slices.DeleteFunc(slices.Clone(s.requests), func(r request) bool { return r.id != l.Lost.TransactionalID || r.at.After(s.until) })
	// Before TV2, earlier transactions have the same epoch, so A's writes are those after the last EndTxn that a write follows.
	first, isEnded := -1, false
	for i, r := range ofID {
		switch {
		case r.at.After(l.Lost.At) || r.epoch != l.ProducerEpoch:
		case r.key == kmsg.EndTxn:
			isEnded = true
		case r.isWrite() && s.names(r) && (first < 0 || isEnded):
			first, isEnded = i, false
		}
	}
	if first >= 0 {
		s.write, s.after = ofID[first], ofID[first+1:]
	}
	return s
}

func (s *story) names(r request) bool { return slices.Contains(r.to, s.at) }

func (s *story) isGroup() bool { return s.Topic == offsetsTopic }

func (s *story) tv2() bool { return s.w.version >= 2 }

func (s *story) isLoop() bool { return s.owner == string(s.w.loop) }

func (s *story) find(match func(request) bool) (request, bool) {
	if i := slices.IndexFunc(s.after, match); i >= 0 {
		return s.after[i], true
	}
	return request{}, false
}

func (s *story) has(match func(request) bool) bool { return slices.ContainsFunc(s.after, match) }

// timelyEnd returns the EndTxn with which A's process has ended it. Under TV2, an abort after an operator's succeeds too.
func (s *story) timelyEnd() (request, bool) {
	end, isSent := s.find(func(r request) bool { return r.key == kmsg.EndTxn && r.epoch == s.ProducerEpoch })
	isTrusted := !end.at.After(s.Lost.At) || s.tv2() && s.has(func(r request) bool { return r.proc == nil && !r.at.After(s.Lost.At) })
	return end, isSent && isTrusted && end.isCommit == s.Lost.Commit
}

// hasSuccessor reports whether the repair is left to a session that does not know A. A loop's members look at the ID
// of a dead one without a takeover. A session on A's netclient does know A, unless that has timed out before TV2, and
// its own session has not ended it.
func (s *story) hasSuccessor() bool {
	for i, r := range s.after {
		isEnded := slices.ContainsFunc(s.after[:i], func(r request) bool {
			return r.key == kmsg.EndTxn && r.epoch == s.ProducerEpoch && r.isCommit == s.Lost.Commit
		})
		isForgotten := !s.tv2() && !isEnded && r.at.After(s.Lost.At)
		if r.isTakeover() && (r.proc != s.write.proc || isForgotten) {
			return true
		}
	}
	return s.isLoop() && s.hasDied(s.write.proc)
}

// wasReported reports whether a log message or error about A's ID and partition has the text.
func (s *story) wasReported(text string) bool {
	where := fmt.Sprintf("partition %d of topic %q", s.Partition, s.Topic)
	if s.isGroup() {
		where = "offsets of group"
	}
	return s.wasLogged(text, where)
}

func (s *story) wasLogged(texts ...string) bool {
	return slices.ContainsFunc(s.reports, func(e event) bool {
		isMissing := func(text string) bool { return !strings.Contains(e.text, text) }
		isInTime := !e.at.Before(s.Lost.At) && e.at.Before(s.until.Add(time.Second)) // a repair is logged after its response
		return isInTime && !isMissing(s.Lost.TransactionalID) && !slices.ContainsFunc(texts, isMissing)
	})
}

func (s *story) hasDied(p *process) bool {
	return slices.ContainsFunc(s.deaths, func(e event) bool { return e.proc == p && !e.at.After(s.until) })
}

// isReplaced reports whether another process than p was the last to take A's ID over.
func (s *story) isReplaced(p *process) bool {
	for _, r := range slices.Backward(s.after) {
		if r.isTakeover() && r.proc != nil {
			return r.proc != p
		}
	}
	return false
}

// queuedAt returns since when r may have waited for its turn. A session sends one AddPartitionsToTxn at a time, and
// repeats it about every 20 ms while the coordinator is writing markers.
func (s *story) queuedAt(r request) time.Time {
	at := r.at
	for _, earlier := range slices.Backward(s.after) {
		if !earlier.at.Before(at) || earlier.isWrite() {
			continue
		}
		if r.key != kmsg.AddPartitionsToTxn || earlier.key != r.key || at.Sub(earlier.at) > 100*time.Millisecond {
			break
		}
		at = earlier.at
	}
	return at
}

// joining returns the request that has added the partition to the last transaction that includes it.
func (s *story) joining() (joined request, ok bool) {
	isEnded := true
	for _, r := range s.after {
		switch {
		case !r.at.After(s.Lost.At) && r.epoch == s.ProducerEpoch && s.tv2():
		case r.key == kmsg.EndTxn, r.key == kmsg.InitProducerID:
			isEnded = true
		case s.names(r) && isEnded:
			joined, ok, isEnded = r, true, false
		}
	}
	return joined, ok
}

// hadSign reports whether a request of A's process has failed after A's write, and in time for a check at the deadline.
func (s *story) hadSign(deadline time.Time) bool {
	const tripsToSend = 6 // a write that has been admitted may need a new connection
	deadline = deadline.Add(-tripsToSend * s.w.latency)
	return slices.ContainsFunc(s.signs, func(e event) bool { return e.proc == s.write.proc && e.at.After(s.write.at) && e.at.Before(deadline) })
}
