package scheduler

import (
	"time"
)

// Scheduler is the state of one group member. It is not safe for concurrent use.
type Scheduler[R comparable] struct {
	buffer
	calls[R]
	congestion
	growing[R]
	commits[R]
	writeAhead[R]
	retries[R]
	probes[R]
	draining[R]
	unwritables[R]

	policy    policy[R]
	admission admission[R]
	arrivals  arrivals[R]
	quota     quota[R]
	turns     turns[R]

	deliveries deliveries[R]
	spares     spares[R]
	repeats    repeats[R]
	extraFetch extraFetch[R]
	attempts   attempts
	batch      batchWait
	spacing    spacing[R]

	cfg Config[R]

	now     time.Time
	wakeAt  time.Time
	actions []Action
	seq     uint64 // orders records, calls and failures that have the same time

	partitions []*partition[R]
	byID       map[PartitionID]*partition[R]
	untidy     []*partition[R]
	queued     int
	paused     bool
}

// New returns a scheduler without partitions.
func New[R comparable](cfg Config[R]) *Scheduler[R] {
	s := &Scheduler[R]{cfg: cfg, byID: make(map[PartitionID]*partition[R])}
	s.policy, s.admission.s, s.quota.s = newPolicy(s), s, s
	s.turns = turns[R]{concurrency: cfg.Concurrency, maxRecords: cfg.MaxRecords}
	s.peekTokens = make(map[int64]uint64)
	return s
}

// Step applies an event. It returns what to do, in a slice that is valid until the next call of Step
// or Note, and when to send a [Tick], which is zero if none is needed.
func (s *Scheduler[R]) Step(now time.Time, e Event) (actions []Action, wakeAt time.Time) {
	s.Note(now, e)
	s.wakeAt = time.Time{}
	if !s.exited {
		s.decide()
	}
	actions, s.actions = s.actions, s.actions[:0]
	return actions, s.wakeAt
}

// Note applies an event, and leaves the decisions to the next Step.
func (s *Scheduler[R]) Note(now time.Time, e Event) {
	if s.exited {
		return
	}
	if len(s.actions) == 0 {
		clear(s.actions[:cap(s.actions)])
	}
	s.advanceClocks(now)
	s.apply(e)
	s.tidy()
}

func (s *Scheduler[R]) apply(e Event) {
	switch e := e.(type) {
	case Assigned:
		for _, o := range e.Partitions {
			s.addPartition(o.Partition, o.Position).finished = o.Finished
		}
	case Restored:
		s.restored(e)
	case Revoking:
		s.revoke(e)
		s.flushBatch()
	case Rejoined:
		s.suspended, s.frozen = false, false
		s.unpark()
	case Lost:
		s.dropAll(s.known(e.Partitions))
	case Fetched[R]:
		s.fetched(e)
	case CallDone[R]:
		s.callDone(e.Call, &e.Result)
	case JoinRequested[R]:
		if e.Call.state == callRunning && (s.cfg.isSerial() || e.Call.Alone) {
			s.joining = e.Call
		}
	case RoomRequested[R]:
		s.roomRequested(e)
	case Flushed:
		s.isFlushed = s.operation == opCommit && !s.commit.Trial
	case Done[R]:
		s.operationDone(e.Outcome, &e.Result)
	case CheckLocks[R]:
		s.checkLocks(e.LockOf)
	case LocksLeft:
		s.noteLocksLeft(e.Least)
	case Peeked[R]:
		s.peeking, s.peeked, s.peekedOffset = false, e.Record, e.Offset
		s.dropForbiddenPeek()
	case Failed:
		s.report(e.Failure)
	case Pause:
		s.pause()
	case Resume:
		s.paused = false
		s.unpark()
	case Stop:
		if !s.stopping {
			s.stop()
			s.flushBatch()
		}
	}
}

// decide starts whatever can start. A rebalance comes before the next commit, which would delay it,
// and a commit that is due comes before the next call, which may have to wait for it.
func (s *Scheduler[R]) decide() {
	s.watchCalls()
	s.watchOperation()
	s.endIfDue()
	s.releaseReserveIfUnneeded()
	s.allowRebalances()
	s.checkCongestion()
	s.endAlone()
	s.policy.beforeCalls()
	s.startOperation(false)
	s.grantRoom(false)
	s.regulateBatch()
	s.startCalls()
	s.policy.afterCalls()
	s.settlePause()
	s.grantRoom(true)
	s.startOperation(true)
	s.allowRebalances()
	s.regulateFetch()
	s.finishStop()
}

func (s *Scheduler[R]) emit(a Action) { s.actions = append(s.actions, a) }

func (s *Scheduler[R]) report(f Failure) {
	s.emit(Report{Failure: f})
	if f.Ends {
		s.stop()
	}
}

func (s *Scheduler[R]) nextSeq() uint64 {
	s.seq++
	return s.seq
}

// hasCome reports whether it is t or later. If not, it arranges for a Tick at t.
func (s *Scheduler[R]) hasCome(t time.Time) bool {
	if !t.After(s.now) {
		return true
	}
	s.wakeAt = sooner(s.wakeAt, t)
	return false
}

// sooner returns the earlier of two times, where zero means never.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func (s *Scheduler[R]) known(ids []PartitionID) (partitions []*partition[R]) {
	for _, id := range ids {
		if p := s.byID[id]; p != nil {
			partitions = append(partitions, p)
		}
	}
	return partitions
}
