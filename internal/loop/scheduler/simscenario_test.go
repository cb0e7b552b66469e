package scheduler_test

import (
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// fault is something that a simulation may inject. Each enables only a few, so that one does not
// hide what the others do.
type fault int

const (
	revocations fault = iota
	suspensions
	pauses
	earlyStop
	slowCalls
	joins
	rejects
	partialCalls
	writesAhead
	// Those above never justify repeating a serial call.
	losses
	fetchErrors
	flakyCalls
	poison
	badOutput
	outage
	blockedPartition
	stuckCalls
	aborts
	unknownOutcomes
	stalls
	brokenCommitter
	lostLocks
	badLetters
	largeOutput
	growingOutput
	retryDelays
	foreignGaps
	postponements
	slowRestores
	numFaults
)

var faultNames = [numFaults]string{
	"revocations", "suspensions", "pauses", "earlyStop", "slowCalls", "joins", "rejects", "partialCalls", "writesAhead",
	"losses", "fetchErrors", "flakyCalls", "poison", "badOutput", "outage", "blockedPartition", "stuckCalls",
	"aborts", "unknownOutcomes", "stalls", "brokenCommitter", "lostLocks", "badLetters",
	"largeOutput", "growingOutput", "retryDelays", "foreignGaps", "postponements", "slowRestores",
}

type outageKind string

const (
	totalOutage     outageKind = "total"
	retriableOutage outageKind = "retriable"
	partialOutage   outageKind = "partial" // tombstones succeed
	outputOutage    outageKind = "output"  // brokers reject all output
)

const recordSize = 100

// scenario is what a seed chooses before the simulation starts.
type scenario struct {
	wiring wiring
	cfg    config
	faults [numFaults]bool
	calmAt time.Duration // no fault begins after this

	outageKind             outageKind
	outageFrom, outageTo   time.Duration
	poisonLeft             int
	poisonHeals            bool
	namesCulprit           bool
	commitNeedsLock        bool // as without a claim log
	keys, maxRanges        int
	outputSize             int64
	commitInterval         time.Duration
	deliveryLimit, inReach int // inReach records of a share partition can be delivered at a time
}

func (s *scenario) String() string {
	faults := []string{when(s.cfg.KeepsNearLimit, "keepsNearLimit"), when(s.commitNeedsLock, "commitNeedsLock"), when(s.cfg.HasTable, "table")}
	for f, on := range s.faults {
		faults = append(faults, when(on, faultNames[f]))
	}
	return fmt.Sprintf("%s: concurrency=%d records=%d bytes=%d output=%d retry-for=%v batch-wait=%v calm=%v reach=%d ranges=%d; %s %s",
		s.wiring, s.cfg.Concurrency, s.cfg.MaxRecords, s.cfg.MaxBytes, s.outputSize, s.cfg.RetryFor, s.cfg.BatchWait, s.calmAt, s.inReach, s.maxRanges, words(faults...),
		when(s.faults[outage], fmt.Sprintf("(%s from %v to %v)", s.outageKind, s.outageFrom, s.outageTo)))
}

func (s *scenario) isOrdered() bool { return s.cfg.Ordering != scheduler.Unordered }
func (s *scenario) isSerial() bool  { return s.cfg.Concurrency == 1 }
func (s *scenario) isSink() bool    { return s.cfg.Retry == scheduler.Postpone }

func (s *scenario) mayRepeatCalls() bool {
	for _, on := range s.faults[losses:] {
		if on {
			return true
		}
	}
	return s.wiring != byPartition
}

func (s *scenario) mayEnd() bool {
	return !s.cfg.DeadLetters || s.faults[brokenCommitter] || s.faults[stuckCalls] || s.faults[stalls] || s.faults[badLetters]
}

func (w *world) chooseScenario() {
	w.wiring = pick(w, byPartition, byPartition, byPartition, byKey, byKey, byKey, shareSerial, shareConcurrent, sink, sinkAtLeastOnce)
	w.cfg = w.wiring.config()
	if !w.isSerial() {
		w.cfg.Concurrency = pick(w, 2, 3, 8)
	}
	if w.cfg.AtLeastOnce && w.oneIn(2) {
		w.cfg.MaxPending, w.cfg.IsolateRetries = 0, false
	}
	if w.wiring == byKey && w.oneIn(2) {
		w.maxRanges = pick(w, 1, 2, 100)
		w.cfg.FitsGaps = func(o scheduler.Offset) bool { return len(o.Finished.Ranges) <= w.maxRanges }
	}
	w.cfg.MaxRecords = pick(w, 1, 3, 5, 20)
	w.cfg.MaxBytes = pick[int64](w, 1, 4, 10, 10_000, 10_000) * recordSize
	w.cfg.CallBytes = recordSize
	w.cfg.RetryFor = pick(w, 20*time.Millisecond, 200*time.Millisecond, 1500*time.Millisecond)
	w.cfg.DeadLetters = !w.oneIn(20)
	for range w.rand.IntN(7) {
		w.faults[w.rand.IntN(int(numFaults))] = true
	}
	w.faults[pick(w, poison, outage, revocations, flakyCalls, aborts)] = true
	w.faults[writesAhead] = w.oneIn(2)
	w.calmAt = pick(w, 50*time.Millisecond, 300*time.Millisecond, 3*time.Second)

	w.outageKind = pick(w, totalOutage, totalOutage, retriableOutage, partialOutage, outputOutage)
	w.outageFrom = w.upTo(w.calmAt / 2)
	w.outageTo = w.outageFrom + w.upTo(4*time.Second)
	w.poisonLeft = pick(w, 1, 1, 3)
	// A poison record may have to wait for a person if other failing records compete with it for the
	// good ones in the buffer.
	w.poisonHeals = w.poisonLeft > 1 || w.faults[blockedPartition] || w.faults[rejects] || w.faults[flakyCalls] || w.isSink() ||
		w.faults[outage] && w.outageKind == partialOutage
	w.namesCulprit = w.oneIn(3)
	w.keys = pick(w, 1, 3, 10)
	w.outputSize = pick[int64](w, 0, recordSize/2, 2*recordSize)
	w.commitInterval = pick(w, 0, 10*time.Millisecond, 100*time.Millisecond, time.Second)
	w.deliveryLimit, w.inReach = pick(w, 2, 3, 5), pick(w, 3, 100, 100)
	if w.isSink() && w.oneIn(2) {
		w.cfg.KeepsNearLimit, w.faults[lostLocks] = true, true
		w.commitNeedsLock = !w.cfg.AtLeastOnce && w.oneIn(2)
	}
	if w.isSerial() && !w.isSink() {
		w.cfg.BatchWait = pick(w, 0, 0, 0, 20*time.Millisecond, 700*time.Millisecond)
	}
	w.cfg.HasTable = w.isOrdered() && w.oneIn(2)
	if w.cfg.HasTable {
		w.cfg.TableSpacing = pick(w, 0, 100*time.Millisecond)
	}
}

// inject reports whether to inject a fault now, which it does once in n times.
func (w *world) inject(f fault, n int) bool {
	if !w.faults[f] || w.now > w.calmAt || !w.oneIn(n) {
		return false
	}
	w.injected[f]++
	return true
}

// sometimes calls do up to n times before the faults stop.
func (w *world) sometimes(f fault, n int, do func()) {
	if !w.faults[f] {
		return
	}
	for range 1 + w.rand.IntN(n) {
		w.after(w.upTo(w.calmAt), func() {
			w.injected[f]++
			do()
		})
	}
}

func (w *world) scheduleScenario() {
	for _, topic := range []string{"a", "b", "c"}[:1+w.rand.IntN(3)] {
		l := &log{topic: topic}
		w.logs = append(w.logs, l)
		w.produce(l, w.rand.IntN(pick(w, 4, 4, 8, 16)))
		w.after(w.upTo(w.calmAt), func() { w.produce(l, w.rand.IntN(5)) })
	}
	w.after(w.calmAt, w.supplyEvidence)
	w.sometimes(earlyStop, 1, func() { w.post(scheduler.Stop{}) })
	w.sometimes(pauses, 2, func() {
		w.paused, w.isSettled = true, w.isSettled || len(w.running) == 0
		w.post(scheduler.Pause{})
		w.after(w.upTo(2*w.calmAt), func() {
			w.paused, w.isSettled = false, false
			w.post(scheduler.Resume{})
		})
	})
	if !w.isOrdered() {
		w.sometimes(lostLocks, 4, w.loseLocks)
		return
	}
	w.after(0, w.assign)
	w.sometimes(revocations, 3, func() { w.revoke(false) })
	w.sometimes(suspensions, 2, func() { w.revoke(true) })
	w.sometimes(losses, 2, w.lose)
}

// supplyEvidence produces a good record behind each poison record, until none is left.
func (w *world) supplyEvidence() {
	found := false
	for _, l := range w.logs {
		for _, e := range l.entries {
			if !e.finished && w.isPoison(e) && !w.stopping {
				found = true
				if len(l.entries) < 40 {
					w.produce(l, 1)
				}
				break
			}
		}
	}
	if found {
		w.after(w.now/4+time.Second, w.supplyEvidence)
	}
}

func (w *world) isPoison(e *entry) bool {
	return (e.kind == poisonEntry || e.kind == badOutputEntry) && !(w.poisonHeals && w.now > w.calmAt+4*time.Second)
}

func (w *world) isOutage() bool {
	if !w.faults[outage] || w.now < w.outageFrom || w.now >= w.outageTo {
		return false
	}
	w.injected[outage]++
	return true
}

// isBlocked reports whether e fails until the other partitions are finished, so that they must be
// able to proceed without it.
func (w *world) isBlocked(e *entry) bool {
	if e.kind != blockedEntry {
		return false
	}
	for _, l := range w.logs[1:] {
		if l.unfinished > 0 {
			return true
		}
	}
	return false
}
