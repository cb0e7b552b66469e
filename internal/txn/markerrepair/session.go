package markerrepair

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
	"weak"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Session is what a ledger needs from a session to run an empty transaction under its identity.
type Session interface {
	// Status returns the session's current status. It acquires the session's mutex, but not its slot.
	Status() Status
	// IfIdle calls repair if the session is ready and its slot is free. It holds the slot meanwhile, so
	// Begin waits. Closing the session cancels the context of repair.
	IfIdle(ctx context.Context, repair func(context.Context))
	// Bump sends InitProducerId for held without changing the session's state, and reports whether the
	// session has a new identity. A failure has the effect of RequireInit.
	Bump(ctx context.Context, held coordinator.Identity) bool
	// Advance replaces the session's identity with next, unless the identity no longer equals held.
	Advance(held, next coordinator.Identity)
	// RequireInit makes the session bump its epoch before its next transaction.
	RequireInit()
	// RecordOpening tells the session that an empty transaction may be open. If that one times out, the coordinator
	// bumps the epoch, and the session must not take this for a takeover. It is called only before TV2.
	RecordOpening(held coordinator.Identity, opening coordinator.Opening)
	// RecordEnd tells the session that the coordinator has accepted the EndTxn of the empty transaction.
	RecordEnd()
}

// Status is a snapshot of a session.
type Status struct {
	Identity coordinator.Identity
	Lane     *transport.Lane // the lane that carries the session's requests to its coordinator
	TV2      bool
	MustInit bool // the session must bump its epoch, or a delayed request could join its next transaction
	Live     bool // the session is neither closing nor in StateFatalError
}

// Handle is a session's access to the ledger of its transactional ID. Until [Handle.Open] has attached it,
// its other methods do nothing.
//
// It must be a field of the session. The ledger points to it weakly, so that a session that is dropped
// without Close can be collected.
type Handle struct {
	Session Session
	ledger  atomic.Pointer[ledger]
}

// Init describes the InitProducerId that a session is about to send.
type Init struct {
	TransactionalID string
	TV2             bool
	TakesOver       bool // the session has no identity yet
	KeepsPrepared   bool // the request leaves a prepared transaction open
	OfLoop          bool // the ID belongs to a loop
}

// Open prepares the ID's ledger for an InitProducerId, which erases the last outcome and would abort an
// interrupted repair. The caller holds the session's slot.
//
// Unless Open fails, the caller must then call attach with the session's mutex held, so that the session
// gets its ledger and the ledger its owner in one step. No check or repair runs until then.
func (h *Handle) Open(ctx context.Context, env Env, req Init) (attach func(), _ error) {
	l := h.ledger.Load()
	isFirst := l == nil
	if isFirst {
		l = watcherOf(env).ledgerOf(req.TransactionalID)
	}
	if err := l.takeTurn(ctx); err != nil {
		return nil, err
	}
	if err := l.beforeInit(ctx, req); err != nil {
		l.releaseTurn()
		return nil, err
	}
	return func() {
		defer l.releaseTurn()
		l.mu.Lock()
		defer l.mu.Unlock()
		if isFirst || req.TakesOver {
			l.attachLocked(h)
			l.isLoopID = l.isLoopID || req.OfLoop
			l.exclusive = l.exclusive || l.isLoopID
		}
		l.watchLocked()
	}, nil
}

// beforeInit ends an interrupted repair. Before a takeover, it also records the ID's last transaction. The caller holds
// the turn.
func (l *ledger) beforeInit(ctx context.Context, req Init) error {
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	erasesPredecessor := req.TakesOver && !req.KeepsPrepared
	if erasesPredecessor && l.w.tc.Repairs(ctx, l.id) {
		if st, found := l.describePatiently(ctx, &l.repair.silence); found {
			l.inherit(st, req.TV2)
		} else if ctx.Err() != nil {
			return fmt.Errorf("looking up the last transaction of the ID: %w", context.Cause(ctx))
		}
	}
	return nil
}

// attachLocked makes h's session the owner of the ledger.
func (l *ledger) attachLocked(h *Handle) {
	h.ledger.Store(l)
	l.owner.handle = weak.Make(h)
}

// liveOwner returns the handle of the session that can still use the ID, or nil.
func (l *ledger) liveOwner() *Handle {
	l.mu.Lock()
	h := l.owner.handle.Value()
	l.mu.Unlock()
	if h == nil || !h.Session.Status().Live {
		return nil
	}
	return h
}

// BeforeInitRetry looks up how the predecessor's open transaction has ended. The first InitProducerId aborts
// it unless its commit arrives earlier, and the retry erases which it was. It is a [transport.Call]'s
// BeforeRetry, and always allows the retry.
func (h *Handle) BeforeInitRetry(ctx context.Context, _ transport.Result) bool {
	l := h.ledger.Load()
	if l == nil {
		return true
	}
	l.mu.Lock()
	p := l.takeover.previous
	wasOpen := p != nil && p.verdict == Unknown && len(p.listed) > 0
	l.mu.Unlock()
	if wasOpen {
		if st, found := l.describePatiently(ctx, new(silence)); found {
			l.observe(st)
		}
	}
	return true
}

// Hold records an identity that the coordinator has given the session, unless the ledger has a later one.
func (h *Handle) Hold(id coordinator.Identity) {
	l := h.ledger.Load()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if id.ID != l.owner.held.ID || id.Epoch > l.owner.held.Epoch {
		l.owner.held = id
	}
}

// Observe learns outcomes from a description of the ID that the session has requested.
func (h *Handle) Observe(st coordinator.Description) {
	if l := h.ledger.Load(); l != nil {
		l.observe(st)
	}
}

// PredecessorWrote expects the predecessor's markers in the topics of a relay, whose ID no other client uses.
func (h *Handle) PredecessorWrote(topics []string) {
	l := h.ledger.Load()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.exclusive = true
	l.visitCachedLocked(topics)
}

// Repairing reports whether an empty transaction is running or unfinished, and so may have bumped the epoch.
func (h *Handle) Repairing() bool {
	l := h.ledger.Load()
	return l != nil && l.repairing.Load()
}

// FinishRepair ends an interrupted empty transaction, whose session then has the identity that results. It sends
// nothing if there is none.
func (h *Handle) FinishRepair(ctx context.Context) error {
	if !h.Repairing() {
		return nil
	}
	l := h.ledger.Load()
	if err := l.takeTurn(ctx); err != nil {
		return err
	}
	defer l.releaseTurn()
	return l.finishEmpty(ctx)
}

// beginCheckLimit bounds the check in Begin, so that an unreachable leader does not delay
// transactions that never write to it. The first write checks again.
const beginCheckLimit = 3 * time.Second

// BeforeBegin repairs the markers that are known or suspected to be lost. It sends nothing
// if there are none. The caller holds the slot, and the session is ready.
func (h *Handle) BeforeBegin(ctx context.Context) error {
	l := h.ledger.Load()
	if l == nil {
		return nil
	}
	l.visitOutputs(ctx)
	suspect := l.hasSuspects()
	if !suspect && !l.repairing.Load() {
		return nil
	}
	if err := l.takeTurn(ctx); err != nil {
		return err
	}
	defer l.releaseTurn()
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	l.untouchAll(h)
	l.visitDropped(ctx)
	// If a check that runs out of time repaired nothing, every transaction would fail with ErrLostMarker.
	_, isComplete, err := l.check(ctx, beginCheckLimit, nil, everywhere)
	if err == nil {
		l.repairByEmpty(ctx, h)
		l.deferRest(isComplete)
	}
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// hasSuspects reports whether Begin must check the ledger: see markerTable.hasSuspects.
func (l *ledger) hasSuspects() bool {
	disruptions := l.w.tc.Disruptions()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.markers.hasSuspects(disruptions)
}

// untouchAll clears what the abandoned transaction of an earlier session has touched. h's session has
// no open transaction.
func (l *ledger) untouchAll(h *Handle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers.byKey {
		if e.touched && l.owner.is(h) {
			l.markers.setTouched(key, false)
		}
	}
}

// deferRest leaves to the watcher what Begin could not check or repair, since it would delay every transaction.
func (l *ledger) deferRest(wasChecked bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers.byKey {
		needsCheck := e.loss < lossPossible && !wasChecked
		cannotRepair := e.loss >= lossPossible && !e.canRepeat()
		if needsCheck || cannotRepair {
			e.deferredAt = l.w.tc.Disruptions() + 1
			l.markers.byKey[key] = e
		}
	}
}
