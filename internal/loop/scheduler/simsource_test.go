package scheduler_test

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

type entryKind uint8

const (
	goodEntry entryKind = iota
	tombstoneEntry
	rejectedEntry
	poisonEntry
	badOutputEntry
	blockedEntry
)

// entry is a record in a log.
type entry struct {
	topic  string
	offset int64
	key    rune // 0 if it has none
	kind   entryKind

	log      *log
	previous *entry // the last one that it must not overtake

	finished    bool        // committed, as output or as a dead letter
	committedBy *invocation // nil if another member did it, or the application was not called
	lastCall    *invocation // the last one that was no probe
	successes   int

	failingSince  time.Duration // of its first failure that was not Retriable; 0 if none
	failedOutside bool          // it has been in a call or transaction that failed outside of an outage

	held       *delivery // in a share group
	deliveries int
}

// delivery is an entry as the scheduler got it.
type delivery struct {
	*entry

	id        scheduler.PartitionID
	lock      scheduler.Lock
	isLast    bool // the share group will not deliver it again
	needsSolo bool // it is near the delivery limit, and has not run
	mustKeep  bool // see keep
	succeeded bool
	notBefore time.Duration
}

// log is the only partition of a topic. Gaps between its offsets are transaction markers.
type log struct {
	assignment
	changelog

	keeps, hasLatePart bool // its pause lets the source return one more batch, and there is one

	topic      string
	entries    []*entry
	end        int64
	unfinished int
	stored     scheduler.Finished // with the committed offset
}

// source models the logs and the fetch in progress.
type source struct {
	logs []*log

	fetch               scheduler.Fetch
	fetching, polling   bool // polling: a timer will look for records
	waiting, isCanceled bool // waiting: the fetch has no response yet
}

func (w *world) produce(l *log, n int) {
	for range n {
		e := &entry{topic: l.topic, offset: l.end, key: 'k' + rune(w.rand.IntN(w.keys)), kind: w.chooseKind(l), log: l}
		if w.oneIn(8) {
			e.key = 0
		}
		for _, before := range l.entries {
			if w.wiring == byPartition || w.wiring == byKey && e.key != 0 && e.key == before.key {
				e.previous = before
			}
		}
		l.entries = append(l.entries, e)
		l.unfinished++
		if l.end++; w.oneIn(6) {
			l.end++
		}
	}
	if n == 0 {
		l.end++
	}
	w.pollSoon()
}

func (w *world) chooseKind(l *log) entryKind {
	switch {
	case w.now >= w.calmAt:
	case w.poisonLeft > 0 && w.inject(poison, 4):
		w.poisonLeft--
		return poisonEntry
	case w.poisonLeft > 0 && w.inject(badOutput, 4):
		w.poisonLeft--
		return badOutputEntry
	case w.isOrdered() && l == w.logs[0] && w.cfg.MaxBytes >= 10*recordSize && w.inject(blockedPartition, 3):
		return blockedEntry
	case w.inject(rejects, 5):
		return rejectedEntry
	case w.outageKind == partialOutage && w.oneIn(4):
		return tombstoneEntry
	}
	return goodEntry
}

func (w *world) finishEntry(e *entry) {
	if e.finished {
		failf("%v is committed twice", e)
	}
	e.finished = true
	e.log.unfinished--
}

func (w *world) startFetch(f scheduler.Fetch) {
	check(!w.fetching, "two fetches are in progress")
	check(f.Drain || f.Records > 0 && f.Bytes > 0, "a fetch has no room")
	check(f.Drain || !w.paused && !w.stopping, "a fetch starts while paused or stopping")
	check(f.Drain || !slices.ContainsFunc(w.deliveries, (*delivery).isKept), "a fetch starts beside a kept record")
	w.fetch, w.fetching, w.waiting, w.isCanceled = f, true, true, f.Drain
	w.pollSoon()
}

func (w *world) cancelFetch() {
	check(w.fetching, "CancelFetch without a fetch")
	w.isCanceled = true
	w.pollSoon()
}

func (w *world) pollSoon() {
	if w.waiting && !w.polling {
		w.polling = true
		w.after(w.upTo(time.Millisecond), w.poll)
	}
}

// poll responds to the fetch if it can. The response takes time, so it may be stale on arrival.
func (w *world) poll() {
	w.polling = false
	var e scheduler.Fetched[*record]
	room := int(min(int64(w.fetch.Records), (w.fetch.Bytes+recordSize-1)/recordSize))
	if w.inject(fetchErrors, 4) {
		room, e.Failure = 0, &scheduler.Failure{Op: "poll", Err: errBroker}
	}
	first := w.rand.IntN(len(w.logs))
	for i := 0; i < len(w.logs) && room > 0; i++ {
		read := w.readAssigned
		if !w.isOrdered() {
			read = w.acquire
		}
		if b, ok := read(w.logs[(first+i)%len(w.logs)], room); ok {
			e.Batches, room = append(e.Batches, b), room-len(b.Records)
			e.More = room == 0
		}
	}
	if e.Batches == nil && e.Failure == nil && !w.isCanceled {
		return
	}
	e.Turnover = !e.More
	if w.isOrdered() {
		e.RoundTrip = 100 * time.Microsecond // so short that the member pauses during most slow commits
	}
	w.waiting = false
	w.after(w.upTo(time.Duration(pick(w, 2, 2, 2, 30))*time.Millisecond), func() {
		w.fetching = false
		w.keep(e.Batches)
		w.post(e)
	})
}

func fetchedRecord(d *delivery, size int32) scheduler.Record[*record] {
	return scheduler.Record[*record]{Value: &record{d}, Offset: d.offset, Size: size}
}
