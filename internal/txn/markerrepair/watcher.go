package markerrepair

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

const (
	// watchInterval is the time between two rounds of a watcher, and the limit of each step in one.
	watchInterval = 10 * time.Second
	// settledAfter is when the watcher stops polling for a marker if nothing has happened. A dead leader holds it
	// back until the controller notices, after broker.session.timeout.ms (9 s by default).
	settledAfter = 20 * time.Second
	// keepFor limits how long a ledger outlasts its session, and how long an entry stays dormant.
	keepFor = time.Hour

	concurrentChecks = 16
)

// Env is a netclient, and what its ledgers need from txnsession, which this package cannot import.
type Env struct {
	Client *transport.Client
	// ErrLostMarker is wrapped by every error about a missing marker.
	ErrLostMarker error
	StandIn       StandIn
}

// StandIn creates a session that continues from held, the identity of a dead member, with a transaction
// timeout and version. It does no I/O. h is nil if it fails; otherwise done ends the session.
type StandIn func(id string, timeout time.Duration, held coordinator.Identity, version int16) (h *Handle, done func())

// watcher checks the ledgers of a netclient in the background, so that readers do not wait for
// the next transaction of an idle session. Its timer runs only while there are ledgers.
type watcher struct {
	tc            *transport.Client
	errLostMarker error
	standIn       StandIn

	outputs outputs
	surveys surveys

	mu        sync.Mutex // guards what follows; acquired after ledger.mu
	ledgers   map[*ledger]bool
	byID      map[string]*ledger
	adoptions []*adoption
	scheduled bool
}

// watcherOf returns the netclient's one watcher.
func watcherOf(env Env) *watcher {
	return door.Get(env.Client.MarkerWatcher(), func() *watcher {
		return &watcher{
			tc: env.Client, errLostMarker: env.ErrLostMarker, standIn: env.StandIn,
			ledgers: make(map[*ledger]bool), byID: make(map[string]*ledger),
		}
	})
}

func (w *watcher) ledgerOf(id string) *ledger {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID[id] == nil {
		l := &ledger{id: id, w: w, held: coordinator.NoIdentity, turn: make(chan struct{}, 1), watched: true}
		w.byID[id], w.ledgers[l] = l, true
		w.scheduleLocked()
	}
	return w.byID[id]
}

func (w *watcher) add(l *ledger) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ledgers[l] = true
	if w.byID[l.id] == nil {
		w.byID[l.id] = l
	}
	w.scheduleLocked()
}

func (w *watcher) scheduleLocked() {
	if !w.scheduled && len(w.ledgers)+len(w.adoptions) > 0 {
		w.scheduled = true
		time.AfterFunc(watchInterval, func() { w.tc.Go(w.round) })
	}
}

func (w *watcher) round(ctx context.Context) {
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
func (l *ledger) waiting() (old map[partition]expected) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers {
		isNew := e.loss == lossUnchecked && !e.inherited && time.Since(e.since) < watchInterval/2
		isAsleep := e.isDormant && !e.isSuspect(l.w.tc.Disruptions())
		if e.touched || isNew || isAsleep {
			continue
		}
		if old == nil {
			old = make(map[partition]expected)
		}
		old[key] = e
	}
	return old
}

// probe forgets the markers that have settled, and returns the ledgers that need a check. It sends one
// Metadata request for all of them, and none if every session is busy.
func (w *watcher) probe(ctx context.Context, ledgers []*ledger) (suspects []*ledger) {
	waiting := make(map[*ledger]map[partition]expected)
	for _, l := range ledgers {
		if old := l.waiting(); len(old) > 0 || l.repairing.Load() {
			waiting[l] = old
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	repairs := w.tc.Repairs(ctx, "")
	if repairs && w.noteOutages(ctx, waiting) != nil {
		return slices.Collect(maps.Keys(waiting))
	}
	for l, old := range waiting {
		if !l.settle(old, repairs && l.liveOwner() != nil) || l.repairing.Load() {
			suspects = append(suspects, l)
		}
	}
	return suspects
}

// noteOutages looks for the disruptions that idle sessions do not notice, because they send nothing. It also
// notes in waiting which partitions lack a replica.
func (w *watcher) noteOutages(ctx context.Context, waiting map[*ledger]map[partition]expected) error {
	var names []string
	for _, old := range waiting {
		for key := range old {
			if !key.IsGroup() {
				names = append(names, key.Topic)
			}
		}
	}
	lane, target := w.route(waiting)
	ctx, cancel := context.WithTimeout(ctx, watchInterval)
	defer cancel()
	topics, brokers, err := lane.Leaders(ctx, target, names...)
	if err != nil {
		return err
	}
	isDown := func(target transport.Target) bool {
		node, err := w.tc.Coordinator(ctx, target)
		return err != nil || !slices.Contains(brokers, node)
	}
	down, moved := false, false
	for l, old := range waiting {
		down = down || isDown(transport.TxnCoordinator(l.id))
		for key, e := range old {
			p, _ := partitionOf(topics[key.Topic], key.Index)
			unchecked := e.loss == lossUnchecked && e.leaderEpoch >= 0
			if key.IsGroup() {
				down = down || isDown(transport.GroupCoordinator(key.Topic))
			}
			down = down || unchecked && p.Leader < 0
			moved = moved || unchecked && p.LeaderEpoch != e.leaderEpoch
			e.found.isShort = unchecked && !p.InSync
			old[key] = e
		}
	}
	if down { // the broker may have coordinated any group as well
		w.tc.NoteOutage()
	} else if moved {
		w.tc.NoteDisruption()
	}
	return nil
}

// route returns where to send a round's Metadata request. No leader epoch shows that a group's coordinator has
// restarted between two rounds. But the connection that has carried the offsets is then broken, so the request
// uses that one. If there are several, each round takes one at random.
func (w *watcher) route(waiting map[*ledger]map[partition]expected) (*transport.Lane, transport.Target) {
	for l, old := range waiting {
		for key, e := range old {
			if !key.IsGroup() || e.isSuspect(w.tc.Disruptions()) {
				continue
			}
			if h := l.liveOwner(); h != nil {
				return h.Session.Status().Lane, transport.GroupCoordinator(key.Topic)
			}
			return w.tc.LaneOf(l.id), transport.GroupCoordinator(key.Topic)
		}
	}
	return w.tc.Lookup(), transport.AnyNode()
}

// settle forgets the markers that have settled, and reports whether there is no reason to check the others.
//
// Nothing has shown that the last transaction of an idle ID is complete, and asking would cost a request per
// coordinator. Its marker may still wait, say for a dead leader that the controller has not fenced yet. So while
// mayWrite is set, its entries only become dormant, and the next disruption has them checked.
func (l *ledger) settle(old map[partition]expected, mayWrite bool) (calm bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	calm = true
	for key, e := range old {
		age := time.Since(e.since)
		isSettled := age >= settledAfter && !e.some(func(e expected) bool { return e.verdict == Unknown }) || age >= keepFor
		switch {
		case e.inherited, e.isSuspect(l.w.tc.Disruptions()):
			calm = false
		case isSettled && e.found.isShort:
			// Below min.insync.replicas the marker waits, and is dropped if the last replica fails too.
			calm = false
		case !isSettled || l.markers[key].serial != e.serial:
		case mayWrite && e.serial > l.completeUpTo:
			e = l.markers[key]
			e.isDormant = true
			l.markers[key] = e
		default:
			delete(l.markers, key)
		}
	}
	return calm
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
		if h := l.liveOwner(); h == nil {
			l.repairOrphan(ctx)
		} else {
			h.Session.IfIdle(ctx, func(ctx context.Context) { l.repairByEmpty(ctx, h) })
		}
	}
	l.warnOfLosses()
}

// warnOfLosses warns once of each marker that is certainly lost and still missing.
func (l *ledger) warnOfLosses() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers {
		// Before TV2, what is pending in a group may be a later transaction's, and an operator would act on the verdict.
		sharesEpoch := key.IsGroup() && !e.tv2
		mayBeOpenOnes := sharesEpoch && e.touched
		if e.loss == lossCertain && !e.warned && !mayBeOpenOnes {
			e.warned = true
			l.markers[key] = e
			if sharesEpoch {
				e.verdict = e.unverifiedVerdict()
			}
			l.w.tc.Logger().Log(kgo.LogLevelWarn, `Kafka has lost a transaction marker that cannot be repaired now; read_committed consumers wait for it: run "ktxn hanging"`,
				"transactional_id", l.id, "producer_id", e.ident.ID, "producer_epoch", e.ident.Epoch, "verdict", e.verdict.name(), "in", key.String())
		}
	}
}

// unwatchIfDone removes the ledger from the watcher if it holds nothing that a later session could use.
func (l *ledger) unwatchIfDone() {
	live := l.liveOwner() != nil
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.markers, func(_ partition, e expected) bool {
		isExpired := time.Since(e.since) > keepFor
		if e.isDormant && !e.isSuspect(l.w.tc.Disruptions()) {
			return isExpired || !live || e.serial <= l.completeUpTo
		}
		return isExpired && !live
	})
	if len(l.markers) > 0 {
		return
	}
	expectedMaps.Free(&l.markers)
	p := l.previous
	mayBeReplaced := live && (l.orphan || l.open.touches != nil) // its successor on this netclient must find the ledger
	hasRecentPredecessor := p != nil && time.Since(p.at) < keepFor
	needsPredecessor := hasRecentPredecessor && (l.orphan || len(p.listed) > 0)
	if mayBeReplaced || needsPredecessor || l.repairing.Load() {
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
