package scheduler

import (
	"time"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// Scheduler is the state of one group member. It is not safe for concurrent use.
type Scheduler[R comparable] struct {
	cfg     Config[R]
	policy  policy[R]
	clock   clock
	actions []Action // what the next Step returns

	partitions []*partition[R]
	byID       map[PartitionID]*partition[R]
	untidy     []*partition[R] // the partitions in which removed records are still linked
	queued     int             // how many records are queued, in all partitions
	drainUntil time.Time       // after this time, a rebalance or shutdown starts no call to close a gap

	// These parts decide what is fetched, and what enters the buffer.
	buffer     buffer
	fetch      fetchState
	fetchPause fetchPause
	congestion congestion
	admission  admission[R]
	arrivals   arrivals[R]
	quota      quota[R]

	// These parts decide which records a share group locks and releases.
	lockSize   locksize.Pace
	skips      skips
	deliveries deliveries[R]
	releases   releases[R]
	surplus    surplus

	// These parts decide which call runs next.
	calls      calls[R]
	turns      turns[R]
	batch      batchWait
	callSize   callSize // that of the member; each partition has its own too
	outputRoom outputRoom[R]

	// These parts decide what is committed, and when.
	pending     pending[R]
	destination destination[R]
	writeAhead  writeAhead[R]
	refresh     refresh
	spacing     spacing[R]

	// These parts decide what becomes of failing records.
	retries     retries[R]
	brakes      brakes // those of the member; each partition has its own too
	attempts    attempts
	evidence    evidence
	probes      probes[R]
	reserve     reserve[R]
	peek        peek[R]
	spares      spares[R]
	repeats     repeats[R]
	extraFetch  extraFetch[R]
	unwritables unwritables[R]

	// These parts are the three reasons for a drain.
	rebalance rebalance[R]
	pause     pause
	shutdown  shutdown
}

// New returns a scheduler without partitions.
func New[R comparable](cfg Config[R]) *Scheduler[R] {
	s := &Scheduler[R]{cfg: cfg, byID: make(map[PartitionID]*partition[R])}
	s.policy = newPolicy(s)
	s.quota = quota[R]{cfg: &s.cfg, congestion: &s.congestion}
	s.admission = admission[R]{
		cfg: &s.cfg, clock: &s.clock, emit: s.emit,
		buffer: &s.buffer, arrivals: &s.arrivals, quota: &s.quota, congestion: &s.congestion, turns: &s.turns,
	}
	s.turns = turns[R]{concurrency: cfg.Concurrency, maxRecords: cfg.MaxRecords}
	s.peek = peek[R]{tokens: make(map[int64]uint64)}
	return s
}

// Step applies an event. It returns what to do, in a slice that is valid until the next call of Step
// or Note, and when to send a [Tick], which is zero if none is needed.
func (s *Scheduler[R]) Step(now time.Time, e Event) (actions []Action, wakeAt time.Time) {
	s.Note(now, e)
	s.clock.cancelWake()
	if !s.shutdown.hasExited {
		s.decide()
	}
	actions = s.actions
	s.actions = s.actions[:0]
	return actions, s.clock.wakeAt
}

// Note applies an event, and leaves the decisions to the next Step.
func (s *Scheduler[R]) Note(now time.Time, e Event) {
	if s.shutdown.hasExited {
		return
	}
	if len(s.actions) == 0 {
		clear(s.actions[:cap(s.actions)]) // the last step's actions would keep their records in memory
	}
	s.advanceClocks(now)
	s.apply(e)
	s.tidy()
}

// advanceClocks sets the time. The time since the last event counts as [evidence] only if the loop could work.
func (s *Scheduler[R]) advanceClocks(now time.Time) {
	isFirstEvent := s.clock.now.IsZero()
	wasHalted := s.pause.isActive || s.rebalance.isSuspended || s.destination.isStalled
	if !isFirstEvent && !wasHalted {
		couldStartCall := len(s.calls.running) < s.cfg.Concurrency
		s.evidence.advance(now.Sub(s.clock.now), couldStartCall)
	}
	if !isFirstEvent && s.isHeldUpByCalls() {
		s.surplus.advance(now.Sub(s.clock.now))
	}
	s.clock.advance(now)
}

// apply passes an event to the parts that it concerns.
func (s *Scheduler[R]) apply(e Event) {
	switch e := e.(type) {
	case Assigned:
		for _, o := range e.Partitions {
			p := s.addPartition(o.Partition, o.Position)
			p.gaps.setFinished(o.Finished)
		}
	case Restored:
		s.restored(e)
	case Revoking:
		s.revoke(e)
		s.flushBatch()
	case Rejoined:
		s.rebalance.endSuspension()
		s.unpark()
	case Lost:
		s.dropAll(s.known(e.Partitions))
	case Fetched[R]:
		s.fetched(e)
	case CallDone[R]:
		s.callDone(e.Call, &e.Result)
	case JoinRequested[R]:
		s.joinRequested(e.Call)
	case RoomRequested[R]:
		s.outputRoom.request(e.Call, e.Bytes, s.clock.now)
	case Flushed:
		s.writeAhead.setFlushed(s.destination.operation == opCommit && !s.destination.commit.Trial)
	case OffsetsAdded:
		s.destination.noteOffsetsAdded(s.clock.now)
	case Done[R]:
		s.operationDone(e.Outcome, &e.Result)
	case CheckLocks[R]:
		s.checkLocks(e.LockOf)
	case LocksLeft:
		s.batch.noteLocksLeft(e.Least, s.clock.now)
	case Peeked[R]:
		s.peek.end(e.Record, e.Offset)
		s.dropForbiddenPeek()
	case HelpersFound[R]:
		s.helpersFound(e)
	case Failed:
		s.report(e.Failure)
	case Pause:
		s.beginPause()
	case Resume:
		s.pause.end()
		s.unpark()
	case Stop:
		if !s.shutdown.isActive {
			s.stop()
			s.flushBatch()
		}
	}
}

// These say whether a step has already started every call that can start.
const (
	beforeCalls = false
	afterCalls  = true
)

// decide starts whatever can start. A rebalance comes before the next commit, which would delay it,
// and a commit that is due comes before the next call, which may have to wait for it.
func (s *Scheduler[R]) decide() {
	s.watchCalls()
	s.watchOperation()
	s.endIfDue()
	s.forgetFinishedSearch()
	s.releaseReserveIfUnneeded()
	s.allowRebalances()
	s.checkCongestion()
	s.endAlone()
	s.policy.supplyCalls()
	s.startOperation(beforeCalls)
	s.grantRoom(beforeCalls)
	s.regulateBatch()
	s.startCalls()
	s.policy.resupplyCalls()
	s.settlePause()
	s.grantRoom(afterCalls)
	s.startOperation(afterCalls)
	s.allowRebalances()
	s.regulateFetch()
	s.finishStop()
}

func (s *Scheduler[R]) emit(a Action) { s.actions = append(s.actions, a) }

// report passes a failure to the application, and begins the shutdown if the failure ends the loop.
func (s *Scheduler[R]) report(f Failure) {
	s.emit(Report{Failure: f})
	if f.Ends {
		s.stop()
	}
}

// known returns those of the partitions that the member has.
func (s *Scheduler[R]) known(ids []PartitionID) (partitions []*partition[R]) {
	for _, id := range ids {
		if p := s.byID[id]; p != nil {
			partitions = append(partitions, p)
		}
	}
	return partitions
}
