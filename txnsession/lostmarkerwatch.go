package txnsession

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
)

const (
	// watchInterval is the time between two rounds of a watcher, and the limit of each step in one.
	watchInterval = 10 * time.Second
	// settledAfter is when a marker counts as written if nothing has happened. A dead leader holds it
	// back until the controller notices, after broker.session.timeout.ms (9 s by default).
	settledAfter = 20 * time.Second
	// keepFor limits how long a ledger outlasts its session.
	keepFor = time.Hour
	// rivalPause lets another process that is about to repair the same ID fence this one before the empty
	// commit is open. Afterward its InitProducerId would abort that commit.
	rivalPause = 500 * time.Millisecond

	concurrentChecks = 16
)

// markerWatcher checks the ledgers of a netclient in the background, so that readers do not wait for
// the next transaction of an idle session. Its timer runs only while there are ledgers.
type markerWatcher struct {
	nc *netclient.Client
	tc *transport.Client

	outputs outputs
	surveys surveys

	mu        sync.Mutex // guards what follows; acquired after ledger.mu
	ledgers   map[*ledger]bool
	byID      map[string]*ledger
	adoptions []*adoption
	scheduled bool
}

func watcherOf(nc *netclient.Client) *markerWatcher {
	tc := door.Of(nc)
	return door.Get(tc.MarkerWatcher(), func() *markerWatcher {
		return &markerWatcher{nc: nc, tc: tc, ledgers: make(map[*ledger]bool), byID: make(map[string]*ledger)}
	})
}

func (w *markerWatcher) ledgerOf(id string) *ledger {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID[id] == nil {
		l := &ledger{id: id, w: w, held: noIdentity, turn: make(chan struct{}, 1), watched: true}
		w.byID[id], w.ledgers[l] = l, true
		w.scheduleLocked()
	}
	return w.byID[id]
}

func (w *markerWatcher) add(l *ledger) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ledgers[l] = true
	if w.byID[l.id] == nil {
		w.byID[l.id] = l
	}
	w.scheduleLocked()
}

func (w *markerWatcher) scheduleLocked() {
	if !w.scheduled && len(w.ledgers)+len(w.adoptions) > 0 {
		w.scheduled = true
		time.AfterFunc(watchInterval, func() { w.tc.Go(w.round) })
	}
}

func (w *markerWatcher) round(ctx context.Context) {
	defer w.surveys.clear()
	w.adopt(ctx)
	w.mu.Lock()
	ledgers := slices.Collect(maps.Keys(w.ledgers))
	w.mu.Unlock()
	var checks errgroup.Group
	checks.SetLimit(concurrentChecks)
	for _, l := range w.probe(ctx, ledgers) {
		checks.Go(func() error {
			l.repairIdle(ctx)
			return nil
		})
	}
	_ = checks.Wait() // they return no error
	for _, l := range ledgers {
		l.unwatchIfDone()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.scheduled = false
	w.scheduleLocked()
}

// waiting returns the markers that no later write has dealt with for a while.
func (l *ledger) waiting() map[partition]expected {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := maps.Clone(l.markers)
	maps.DeleteFunc(old, func(_ partition, e expected) bool {
		return e.touched || e.loss == lossUnchecked && !e.inherited && time.Since(e.since) < watchInterval/2
	})
	return old
}

// probe forgets the markers that have settled, and returns the ledgers that need a check. It sends one
// Metadata request for all of them, and none if every session is busy.
func (w *markerWatcher) probe(ctx context.Context, ledgers []*ledger) (suspects []*ledger) {
	waiting := make(map[*ledger]map[partition]expected)
	for _, l := range ledgers {
		if old := l.waiting(); len(old) > 0 || l.repairing.Load() {
			waiting[l] = old
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	if w.tc.Repairs(ctx, "") && w.noteOutages(ctx, waiting) != nil {
		return slices.Collect(maps.Keys(waiting))
	}
	for l, old := range waiting {
		if !l.settle(old) || l.repairing.Load() {
			suspects = append(suspects, l)
		}
	}
	return suspects
}

// noteOutages looks for the disruptions that idle sessions do not notice, because they send nothing.
func (w *markerWatcher) noteOutages(ctx context.Context, waiting map[*ledger]map[partition]expected) error {
	var names []string
	for _, old := range waiting {
		for key := range old {
			if !key.isGroup() {
				names = append(names, key.topic)
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, watchInterval)
	defer cancel()
	topics, brokers, err := w.tc.Leaders(ctx, names...)
	if err != nil {
		return err
	}
	isDown := func(coordinator transport.Target) bool {
		node, err := w.tc.Coordinator(ctx, coordinator)
		return err != nil || !slices.Contains(brokers, node)
	}
	down, moved := false, false
	for l, old := range waiting {
		down = down || isDown(transport.TxnCoordinator(l.id))
		for key, e := range old {
			p, _ := partitionOf(topics[key.topic], key.part)
			unchecked := e.loss == lossUnchecked && e.leaderEpoch >= 0
			down = down || key.isGroup() && isDown(transport.GroupCoordinator(key.topic)) || unchecked && p.Leader < 0
			moved = moved || unchecked && p.LeaderEpoch != e.leaderEpoch
		}
	}
	if down { // the broker may have coordinated any group as well
		w.tc.NoteOutage()
	} else if moved {
		w.tc.NoteDisruption()
	}
	return nil
}

// settle forgets the markers that have settled, and reports whether there is no reason to check the others.
func (l *ledger) settle(old map[partition]expected) (calm bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	calm = true
	for key, e := range old {
		age := time.Since(e.since)
		switch {
		case e.inherited, e.loss != lossUnchecked, e.disruptions != l.w.tc.Disruptions():
			calm = false
		case l.markers[key].serial == e.serial && (age >= settledAfter && e.verdict != Unknown || age >= keepFor):
			delete(l.markers, key)
		}
	}
	return calm
}

// liveSession returns the session that can still use the ID, or nil.
func (l *ledger) liveSession() *Session {
	l.mu.Lock()
	s := l.session.Value()
	l.mu.Unlock()
	if s == nil || s.closing.Err() != nil || s.State() == StateFatalError {
		return nil
	}
	return s
}

// repairIdle checks the ledger, and repairs by an empty transaction if no other is open.
func (l *ledger) repairIdle(round context.Context) {
	ctx, cancel := context.WithTimeout(round, watchInterval)
	defer cancel()
	if l.take(ctx) != nil {
		return
	}
	defer l.release()
	if l.finishEmpty(ctx) != nil {
		return
	}
	l.repairing.Store(false)
	st, _, err := l.check(round, checkLimit, nil, everywhere)
	if err != nil {
		return
	}
	if len(l.repairable(st.ProducerID, Committed))+len(l.repairable(st.ProducerID, Aborted)) > 0 {
		// The check may have spent its time waiting for a broker, and an interrupted empty commit is dangerous.
		ctx, cancel := context.WithTimeout(round, watchInterval)
		defer cancel()
		if s := l.liveSession(); s == nil {
			l.repairOrphan(ctx)
		} else {
			l.repairIfReady(ctx, s)
		}
	}
	l.warnOfLosses()
}

func (l *ledger) repairIfReady(ctx context.Context, s *Session) {
	select {
	case s.op <- struct{}{}: // never wait for the slot while holding the turn
		defer func() { <-s.op }()
	default:
		return
	}
	ctx, done := joinContext(ctx, s.closing)
	defer done()
	if s.State() == StateReady && s.closing.Err() == nil {
		l.repairByEmpty(ctx, s)
	}
}

// repairOrphan takes over a loop's ID for the empty transaction, unless another process has done so.
func (l *ledger) repairOrphan(ctx context.Context) {
	l.mu.Lock()
	orphan := l.orphan
	l.mu.Unlock()
	if !orphan {
		return
	}
	version, err := l.w.tc.TransactionVersion(ctx, l.id, false)
	if err != nil {
		return
	}
	st, err := describe(ctx, l.w.tc.Lookup(), l.id)
	now := identity{st.ProducerID, st.ProducerEpoch}
	known, _ := l.known()
	// Before TV2 only the timeout's abort bumps the epoch, so a commit at the next one is another owner's.
	endBumps := verdictOf(st) == Aborted || verdictOf(st) == Committed && version >= 2
	if err != nil || st.State == "Ongoing" || now != known && (!endBumps || !known.leadsTo(now)) {
		return
	}
	commits := l.repairable(now.id, Committed)
	timeout := repairTimeout(commits)
	if st.State == "CompleteCommit" && int64(st.TimeoutMillis) == timeout.Milliseconds() && l.forgetRepeated(commits) {
		return
	}
	s, err := New(l.w.nc, l.id, TransactionTimeout(timeout))
	if err != nil {
		return
	}
	defer s.cancelClosing(ErrClosed)
	s.ident, s.txnVersion, s.ledger = now, version, l
	l.mu.Lock()
	l.session = weak.Make(s)
	l.mu.Unlock()
	if l.bump(ctx, s, now) && wait.Sleep(ctx, rivalPause) {
		l.repairByEmpty(ctx, s)
	}
}

// warnOfLosses warns once of each marker that is certainly lost and still missing.
func (l *ledger) warnOfLosses() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers {
		if e.loss == lossCertain && !e.warned {
			e.warned = true
			l.markers[key] = e
			l.w.tc.Logger().Log(kgo.LogLevelWarn, `Kafka has lost a transaction marker that cannot be repaired now; read_committed consumers wait for it: run "ktxn hanging"`,
				"transactional_id", l.id, "producer_id", e.ident.id, "producer_epoch", e.ident.epoch, "verdict", e.verdict.String(), "in", key.place())
		}
	}
}

// unwatchIfDone removes the ledger from the watcher if it holds nothing that a later session could use.
func (l *ledger) unwatchIfDone() {
	live := l.liveSession() != nil
	l.mu.Lock()
	defer l.mu.Unlock()
	if !live {
		maps.DeleteFunc(l.markers, func(_ partition, e expected) bool { return time.Since(e.since) > keepFor })
	}
	if len(l.markers) > 0 {
		return
	}
	expectedMaps.free(&l.markers)
	p := l.previous
	if live && l.orphan || l.repairing.Load() || p != nil && (l.orphan || len(p.listed) > 0) && time.Since(p.at) < keepFor {
		return
	}
	l.watched = false
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	delete(l.w.ledgers, l)
	if l.w.byID[l.id] == l {
		delete(l.w.byID, l.id)
	}
}
