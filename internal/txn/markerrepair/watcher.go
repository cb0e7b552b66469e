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

// The watcher sorts each entry of a ledger into one of these states. No field stores the state: it follows from the
// entry's age and flags, and from the netclient's count of disruptions.
//
//	touched   The open transaction may be writing there. The watcher does not poll for the entry.
//	new       The entry is less than half a round old. The watcher does not poll for it, since a busy
//	          session's next write will remove it.
//	polled    Each round looks for signs of an outage there, with one Metadata request for all ledgers.
//	suspect   The marker may be lost: see expected.isSuspect. Each round checks the ledger, and repairs it.
//	settled   The entry has been polled until it is settledAfter old, and its outcome is known; or until it
//	          is keepFor old. The round that finds this decides what becomes of the entry.
//	dormant   The watcher has stopped polling, but keeps the entry in case of a disruption.
//
// These are the transitions:
//
//	from                   to        when
//	(no entry)             new       a transaction ends
//	(no entry)             suspect   a predecessor's transaction is entered, or one that isUntimed
//	new                    polled    half a round has passed
//	new, polled, dormant   suspect   the netclient counts a disruption
//	polled                 settled   enough time has passed
//	settled                suspect   the partition lacks a replica, and a check cannot confirm the marker
//	settled                dormant   the transaction may not be complete, and a live session has the ID
//	settled                removed   otherwise
//	dormant                removed   the transaction is known to be complete, the session is gone, or keepFor has passed
//	suspect                removed   a check confirms the marker, writes it, or gives up
//	suspect                new       an empty transaction has repeated the marker, which can be lost too
//	any                    touched   Admit lets the open transaction write there
//	touched                removed   that write is accepted
//	touched                new       the transaction ends without an accepted write, and queues in the same entry
//	touched                as before the write had no effect, or its session was replaced
//	(see confirmable)      removed   Handle.Confirm confirms the marker
//	any                    removed   the session is gone and keepFor has passed
//
// There are two qualifications. An entry that is suspect only because of a disruption, or because it isUntimed, still
// counts as new for the watcher until it is half a round old; Begin and Admit check it immediately. And an entry that is
// inherited, or that a check has left in doubt, never counts as new: each round checks it unless it is touched.

const (
	// watchInterval is the time between two rounds of a watcher, and the limit of each step in one.
	watchInterval = 10 * time.Second
	// settledAfter is the age at which the watcher stops polling for a marker if nothing has happened. A dead leader
	// delays the marker until the controller notices, after broker.session.timeout.ms (9 s by default).
	settledAfter = 20 * time.Second
	// keepFor limits how long a ledger outlasts its session, and how long an entry stays dormant.
	keepFor = time.Hour
	// concurrentChecks is how many ledgers a round checks concurrently.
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
	errLostMarker error // the sentinel that errors about a lost marker wrap
	standIn       StandIn

	outputs outputs // the topics that the netclient's loops have written to
	surveys surveys // what partition leaders have reported, shared by the checks of all ledgers

	mu sync.Mutex // guards what follows; acquired after ledger.mu
	// ledgers is the set of ledgers that each round visits.
	ledgers map[*ledger]bool
	// byID holds the ledger that a new session of each transactional ID gets.
	byID map[string]*ledger
	// adoptions holds the loops' requests to look for the lost markers of dead members.
	adoptions []*adoption
	// scheduled is set while a round is running or waiting for its timer.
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

// ledgerOf returns the ledger of a transactional ID. If there is none, it creates one and starts to watch it.
func (w *watcher) ledgerOf(id string) *ledger {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID[id] == nil {
		l := &ledger{id: id, w: w, owner: ownerState{held: coordinator.NoIdentity}, turn: make(chan struct{}, 1), watched: true}
		w.byID[id] = l
		w.ledgers[l] = true
		w.scheduleLocked()
	}
	return w.byID[id]
}

// add watches a ledger again that unwatchIfDone has removed. If the ID has a newer ledger, new sessions keep getting that.
func (w *watcher) add(l *ledger) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ledgers[l] = true
	if w.byID[l.id] == nil {
		w.byID[l.id] = l
	}
	w.scheduleLocked()
}

// scheduleLocked starts the timer for the next round, unless one is scheduled or there is nothing to watch.
func (w *watcher) scheduleLocked() {
	if !w.scheduled && len(w.ledgers)+len(w.adoptions) > 0 {
		w.scheduled = true
		time.AfterFunc(watchInterval, func() { w.tc.Go(w.round) })
	}
}

// round runs the adoptions, polls for the expected markers, and checks and repairs the ledgers that need it. It then
// drops the ledgers that are no longer needed, and schedules the next round.
func (w *watcher) round(ctx context.Context) {
	defer w.surveys.clear()
	w.adopt(ctx)
	w.mu.Lock()
	ledgers := slices.Collect(maps.Keys(w.ledgers))
	w.mu.Unlock()
	var checks errgroup.Group
	checks.SetLimit(concurrentChecks)
	for _, l := range w.poll(ctx, ledgers) {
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

// entriesToPoll returns a copy of the entries that are neither touched, new nor dormant.
func (l *ledger) entriesToPoll() (entries map[partition]expected) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers.byKey {
		isNew := e.loss == lossUnchecked && !e.inherited && time.Since(e.since) < watchInterval/2
		if e.touched || isNew || e.staysDormant(l.w.tc.Disruptions()) {
			continue
		}
		if entries == nil {
			entries = make(map[partition]expected)
		}
		entries[key] = e
	}
	return entries
}

// poll looks for signs of an outage, settles the entries that have none, and returns the ledgers that need a check.
// It sends one Metadata request for all ledgers, and none if every session is busy.
func (w *watcher) poll(ctx context.Context, ledgers []*ledger) (toCheck []*ledger) {
	polled := make(map[*ledger]map[partition]expected)
	for _, l := range ledgers {
		entries := l.entriesToPoll()
		if len(entries) > 0 || l.repairing.Load() {
			polled[l] = entries
		}
	}
	if len(polled) == 0 {
		return nil
	}
	repairs := w.tc.Repairs(ctx, "")
	if repairs {
		if err := w.noteOutages(ctx, polled); err != nil {
			return slices.Collect(maps.Keys(polled))
		}
	}
	for l, entries := range polled {
		mayWrite := repairs && l.liveOwner() != nil
		needsCheck := l.settle(entries, mayWrite)
		if needsCheck || l.repairing.Load() {
			toCheck = append(toCheck, l)
		}
	}
	return toCheck
}

// noteOutages looks for the disruptions that idle sessions do not notice, because they send nothing. It also
// notes in polled which partitions lack a replica.
func (w *watcher) noteOutages(ctx context.Context, polled map[*ledger]map[partition]expected) error {
	var names []string
	for _, entries := range polled {
		for key := range entries {
			if !key.IsGroup() {
				names = append(names, key.Topic)
			}
		}
	}
	lane, target := w.route(polled)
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
	var sawOutage, sawNewLeaderEpoch bool
	for l, entries := range polled {
		sawOutage = sawOutage || isDown(transport.TxnCoordinator(l.id))
		for key, e := range entries {
			if key.IsGroup() {
				sawOutage = sawOutage || isDown(transport.GroupCoordinator(key.Topic))
			}
			p, _ := partitionOf(topics[key.Topic], key.Index)
			// The metadata matters only if no check has judged the entry, and it has a leader epoch to compare.
			isComparable := e.loss == lossUnchecked && e.leaderEpoch >= 0
			if isComparable && p.Leader < 0 {
				sawOutage = true
			}
			if isComparable && p.LeaderEpoch != e.leaderEpoch {
				sawNewLeaderEpoch = true
			}
			e.found.lacksReplica = isComparable && !p.InSync
			entries[key] = e
		}
	}
	if sawOutage { // the broker may have coordinated any group as well
		w.tc.NoteOutage()
	} else if sawNewLeaderEpoch {
		w.tc.NoteDisruption()
	}
	return nil
}

// route returns where to send a round's Metadata request. No leader epoch shows that a group's coordinator has
// restarted between two rounds. But the connection that has carried the offsets is then broken, so the request
// uses that one. If there are several, each round takes one at random.
func (w *watcher) route(polled map[*ledger]map[partition]expected) (*transport.Lane, transport.Target) {
	for l, entries := range polled {
		for key, e := range entries {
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

// settle removes the polled entries that have settled, and reports whether one of the others needs a check.
//
// Nothing has shown that the last transaction of an idle ID is complete, and asking would cost a request per
// coordinator. Its marker may still wait, say for a dead leader that the controller has not fenced yet. So while
// mayWrite is set, which means that a live session has the ID, those entries only become dormant, and the next
// disruption makes them suspect.
func (l *ledger) settle(polled map[partition]expected, mayWrite bool) (needsCheck bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range polled {
		age := time.Since(e.since)
		lacksVerdict := e.some(func(e expected) bool { return e.verdict == Unknown })
		isSettled := (age >= settledAfter && !lacksVerdict) || age >= keepFor
		isOutdated := l.markers.byKey[key].serial != e.serial // the entry was replaced or removed during the poll
		mayBeIncomplete := e.serial > l.markers.completeUpTo
		switch {
		case e.inherited, e.isSuspect(l.w.tc.Disruptions()):
			needsCheck = true
		case isSettled && e.found.lacksReplica:
			// Below min.insync.replicas the marker waits, and is dropped if the last replica fails too.
			needsCheck = true
		case !isSettled || isOutdated:
			// The next round looks at it again.
		case mayWrite && mayBeIncomplete:
			current := l.markers.byKey[key]
			current.isDormant = true
			l.markers.byKey[key] = current
		default:
			delete(l.markers.byKey, key)
		}
	}
	return needsCheck
}

// repairIdle checks the ledger, and repairs by an empty transaction if no other is open.
func (l *ledger) repairIdle(round context.Context) {
	ctx, cancel := context.WithTimeout(round, watchInterval)
	defer cancel()
	if err := l.takeTurn(ctx); err != nil {
		return
	}
	defer l.releaseTurn()
	if err := l.finishEmpty(ctx); err != nil {
		return
	}
	l.repairing.Store(false)
	st, _, err := l.check(round, checkLimit, nil, everywhere)
	if err != nil {
		return
	}
	lostCommits := l.repairable(st.ProducerID, Committed)
	lostAborts := l.repairable(st.ProducerID, Aborted)
	if len(lostCommits) > 0 || len(lostAborts) > 0 {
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
	for key, e := range l.markers.byKey {
		// Before TV2, what is pending in a group may be a later transaction's, and an operator would act on the verdict.
		sharesEpoch := key.IsGroup() && !e.tv2
		mayBeOpenTxn := sharesEpoch && e.touched
		if e.loss == lossCertain && !e.warned && !mayBeOpenTxn {
			e.warned = true
			l.markers.byKey[key] = e
			if sharesEpoch {
				e.verdict = e.unverifiedVerdict()
			}
			l.w.tc.Logger().Log(kgo.LogLevelWarn, `Kafka has lost a transaction marker that cannot be repaired now; read_committed consumers wait for it: run "ktxn hanging"`,
				"transactional_id", l.id, "producer_id", e.ident.ID, "producer_epoch", e.ident.Epoch, "verdict", e.verdict.name(), "in", key.String())
		}
	}
}

// unwatchIfDone removes the entries that are no longer needed. It then removes the ledger from the watcher if it holds
// nothing that a later session could use.
func (l *ledger) unwatchIfDone() {
	live := l.liveOwner() != nil
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.markers.byKey, func(_ partition, e expected) bool {
		isExpired := time.Since(e.since) > keepFor
		if e.staysDormant(l.w.tc.Disruptions()) {
			isComplete := e.serial <= l.markers.completeUpTo
			return isExpired || !live || isComplete
		}
		return isExpired && !live
	})
	if len(l.markers.byKey) > 0 {
		return
	}
	expectedMaps.Free(&l.markers.byKey)
	p := l.takeover.previous
	mayBeReplaced := live && (l.isLoopID || l.owner.open.touches != nil) // its successor on this netclient must find the ledger
	hasRecentPredecessor := p != nil && time.Since(p.at) < keepFor
	needsPredecessor := hasRecentPredecessor && (l.isLoopID || len(p.listed) > 0)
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
