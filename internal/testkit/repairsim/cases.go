package repairsim

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/markerloss"
)

// documentedCase is a section of docs/internals/marker-repair.md, and the steps that it describes. A condition
// uses only what the cluster and the processes did, never the repair's own state.
type documentedCase struct {
	heading string
	holds   func(*story) bool
}

var documentedCases = []documentedCase{
	{"The next owner of the ID does not repair markers", func(s *story) bool { return s.owner == ownerNeighbor }},
	{"The coordinator has forgotten the outcome", (*story).isForgotten},
	{"A commit stays unresolved", (*story).isUnresolved},
	{"A successor cannot see whose transaction is open", (*story).isHiddenFromSuccessor},
	{"Either of two transactions may be open", (*story).isAmbiguous},
	{"A successor does not see pending offsets", (*story).hasUnseenOffsets},
	{"The writer is gone", (*story).isAbandoned},
	{"The empty transaction is interrupted", (*story).isInterrupted},
	{"The next transaction already includes the partition", (*story).isNoticedTooLate},
	{"The client does not notice the outage", (*story).isUnnoticed},
	{"A successor repeats the wrong commit", (*story).isWronglyRepeated},
}

// Cases returns the headings of the cases that a seed may name.
func Cases() (headings []string) {
	for _, c := range documentedCases {
		headings = append(headings, c.heading)
	}
	return headings
}

// caseOf returns the case that explains why l has stayed open or got the wrong marker, or "". If the ID has written
// behind an earlier transaction that was open, the leader takes both for one, and the case of either counts.
func (w *world) caseOf(l markerloss.Loss) string {
	for _, merged := range w.losses() {
		if merged.ProducerID != l.ProducerID || merged.Topic != l.Topic || merged.Partition != l.Partition || merged.Decider != l.Decider {
			continue
		}
		s := w.storyOf(merged)
		for _, c := range documentedCases {
			if c.holds(s) {
				return c.heading
			}
		}
	}
	return ""
}

// isErased reports whether the coordinator no longer had A's outcome at the last takeover, or before TV2, could
// not show that it is A's.
func (s *story) isErased() bool {
	last := event{at: s.until} // a loop's member looks at the ID without a takeover
	for _, r := range s.after {
		if r.isTakeover() && r.proc != nil && !s.hasStopped(r.proc) {
			last = r.event
		}
	}
	return !s.tv2() && !s.Lost.Commit || s.has(func(r request) bool {
		isLaterWork := r.key != kmsg.InitProducerID && (r.epoch > s.ProducerEpoch || !s.tv2() && r.key != kmsg.EndTxn)
		isOtherInit := r.key == kmsg.InitProducerID && (r.proc != last.proc || !r.isTakeover())
		return !r.at.Before(s.Lost.At) && r.at.Before(last.at) && (isLaterWork || isOtherInit)
	})
}

func (s *story) hasStopped(p *process) bool {
	return slices.ContainsFunc(s.w.members, func(m *member) bool { return m.process == p && !m.isRunning() })
}

func (s *story) isForgotten() bool {
	isReported := s.wasReported("outcome is unknown") || s.wasReported("verdict unknown")
	return s.IsOpen() && s.hasSuccessor() && s.isErased() && isReported
}

func (s *story) isUnresolved() bool {
	isSentLate := s.has(func(r request) bool {
		return r.key == kmsg.EndTxn && r.isCommit && r.epoch == s.ProducerEpoch && r.at.After(s.Lost.At)
	})
	isReported := s.wasLogged("it is not known whether") || s.wasReported("verdict unknown") || s.wasReported("a transaction stays open")
	return !s.tv2() && !s.Lost.Commit && isSentLate && isReported && (s.IsOpen() || !s.canRead)
}

func (s *story) isHiddenFromSuccessor() bool {
	return !s.canRead && s.hasSuccessor() && s.wasReported("a transaction stays open")
}

func (s *story) isAmbiguous() bool {
	hasOtherOutcome := slices.ContainsFunc(s.requests, func(r request) bool {
		isBeforeDecision := r.id == s.write.id && r.proc == s.write.proc && r.at.Before(s.until)
		mayBeAborted := s.Lost.Commit && r.epoch > s.ProducerEpoch // by the coordinator
		return isBeforeDecision && (r.key == kmsg.EndTxn && r.isCommit != s.Lost.Commit || mayBeAborted)
	})
	isListedAlike := s.isGroup() && !s.tv2() && s.wasReported("outcome is unknown") && s.wasReported("verdict unknown")
	return hasOtherOutcome && (isListedAlike && s.hasUnansweredOffsets() || !s.canRead && s.wasReported("a transaction stays open"))
}

// hasUnansweredOffsets reports whether a TxnOffsetCommit of A's process has failed before A was decided.
func (s *story) hasUnansweredOffsets() bool {
	return slices.ContainsFunc(s.signs, func(e event) bool {
		return e.proc == s.write.proc && e.text == kmsg.TxnOffsetCommit.Name() && e.at.Before(s.until)
	})
}

func (s *story) hasUnseenOffsets() bool {
	isElsewhere := func(r request) bool {
		isShared := func(at place) bool { return slices.Contains(s.write.offsets, at) }
		return r.key == kmsg.TxnOffsetCommit && s.names(r) && r.at.After(s.Lost.At) && !slices.ContainsFunc(r.offsets, isShared)
	}
	return s.isGroup() && !s.canRead && s.hasSuccessor() && s.has(isElsewhere)
}

func (s *story) isAbandoned() bool {
	// writes reports whether a process has written where it would have looked for A.
	writes := func(p *process) bool {
		hasTakenOver := s.has(func(r request) bool { return r.isTakeover() && r.proc == p })
		looksAsMember := s.isLoop() && (s.Lost.Commit || !hasTakenOver)
		return slices.ContainsFunc(s.requests, func(r request) bool {
			isThere := slices.ContainsFunc(r.to, func(p topicPartition) bool { return p == s.at || p.topic == s.Topic && !s.isGroup() })
			isSuccessors := r.id == s.write.id && r.at.After(s.Lost.At)
			return r.proc == p && r.isWrite() && isThere && (looksAsMember || isSuccessors)
		})
	}
	if !s.IsOpen() || !s.hasDied(s.write.proc) && !s.hasSuccessor() {
		return false
	}
	if s.isLoop() { // any running member may be the one that looks after the ID
		return !s.isGroup() && slices.ContainsFunc(s.w.members, func(m *member) bool { return m.isRunning() && !writes(m.process) })
	}
	return !slices.ContainsFunc(s.w.processes, func(p *process) bool {
		couldOnlyWarn := s.isReplaced(p) && !s.w.alter && s.wasReported("cannot be repaired now")
		return p != s.write.proc && !s.hasDied(p) && !couldOnlyWarn && writes(p)
	})
}

func (s *story) isInterrupted() bool {
	add, isJoined := s.joining()
	if !isJoined || add.isWrite() || !s.Lost.Commit || s.IsOpen() {
		return false
	}
	isEmpty := !s.has(func(r request) bool {
		return r.at.After(add.at) && r.proc == add.proc && (r.isWrite() || r.key == kmsg.EndTxn && !r.isCommit)
	})
	return isEmpty && (!s.canRead || !s.w.alter || !s.tv2())
}

// The first background check sees a partition's leader epoch. For a group, ktxn may forget A after the last one.
const firstCheck, lastCheck = 16 * time.Second, 20 * time.Second

// blindJoin returns the first request that has added the partition to a later transaction, if its process had no
// reason to check for A's marker first.
func (s *story) blindJoin() (request, bool) {
	end, isTimely := s.timelyEnd()
	joined, isJoined := s.find(func(r request) bool {
		isRejected := r.isWrite() && slices.Contains(r.offline, s.at)
		return s.names(r) && r.at.After(end.at) && !isRejected
	})
	checkAt := s.queuedAt(joined)
	if s.isGroup() && checkAt.Sub(end.at) > lastCheck {
		checkAt = end.at.Add(lastCheck)
	}
	// After an operator's abort, the session believes A open until its own EndTxn, and starts no background check.
	checkableFor := min(joined.at.Sub(s.Lost.At), joined.at.Sub(end.at))
	isBlind := !s.hadSign(checkAt) && (s.isGroup() || checkableFor < firstCheck)
	isMerged := !s.IsOpen() || s.wasReported("verdict unknown") // B may have lost its marker too
	return joined, isTimely && isJoined && joined.proc == s.write.proc && isBlind && isMerged
}

func (s *story) isUnnoticed() bool {
	_, isBlind := s.blindJoin()
	end, isTimely := s.timelyEnd()
	isGroupUnchecked := s.isGroup() && s.IsOpen() && isTimely && !s.hadSign(end.at.Add(lastCheck))
	return isBlind || isGroupUnchecked
}

func (s *story) isNoticedTooLate() bool {
	joined, isBlind := s.blindJoin()
	isAdded := isBlind && !joined.isWrite() && s.hadSign(s.until)
	first := slices.IndexFunc(s.signs, func(e event) bool { return e.proc == s.write.proc && e.at.After(s.write.at) })
	mayHaveSentOffsets := s.isGroup() && !s.IsOpen() && first >= 0 && s.signs[first].text == kmsg.TxnOffsetCommit.Name()
	return s.Lost.Commit && (isAdded || mayHaveSentOffsets || s.followsLostRepair() || s.followsBlindAdd())
}

// followsBlindAdd reports whether, before TV2, B has joined the partition when it already included another one
// whose commit marker was lost, and which it had added without a reason to check.
func (s *story) followsBlindAdd() bool {
	joined, isJoined := s.find(func(r request) bool { return s.names(r) && r.at.After(s.Lost.At) })
	if s.tv2() || s.IsOpen() || !isJoined {
		return false
	}
	return slices.ContainsFunc(s.w.losses(), func(l markerloss.Loss) bool {
		other := s.w.storyOf(l)
		add, isBlind := other.blindJoin()
		isLostCommitElsewhere := l.ProducerID == s.ProducerID && l.Lost.Commit && other.at != s.at
		isEarlierAdd := !add.isWrite() && add.at.Before(joined.at) && add.epoch == joined.epoch
		hasEndedBetween := s.has(func(r request) bool {
			return r.key == kmsg.EndTxn && r.at.After(add.at) && r.at.Before(joined.at)
		})
		return isLostCommitElsewhere && isBlind && isEarlierAdd && !hasEndedBetween
	})
}

// followsLostRepair reports whether B has added the partition after an empty transaction whose marker was lost too,
// in an outage of which the process has had no sign.
func (s *story) followsLostRepair() bool {
	joined, isJoined := s.joining()
	return isJoined && !joined.isWrite() && s.has(func(add request) bool {
		isBetween := func(e event) bool { return e.proc == joined.proc && e.at.After(add.at) && e.at.Before(joined.at) }
		isLost := slices.Contains(add.offline, s.at) && add.at.After(s.Lost.At)
		isCommitted := s.has(func(r request) bool { return isBetween(r.event) && r.key == kmsg.EndTxn && r.isCommit })
		isEmpty := !add.isWrite() && !s.has(func(r request) bool { return isBetween(r.event) && r.isWrite() })
		return isLost && isCommitted && isEmpty && !slices.ContainsFunc(s.signs, isBetween)
	})
}

func (s *story) isWronglyRepeated() bool {
	isRepeated := s.Decider.Commit && (s.wasReported("repeated a transaction marker") || s.wasReported("repaired a transaction marker"))
	cannotTell := !s.tv2() || s.isLoop() && !s.canRead
	return isRepeated && cannotTell && s.hasSuccessor()
}
