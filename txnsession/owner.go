package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/statemachine"
	"github.com/ktxn/ktxn/internal/wait"
)

// owner is the current owner of a transactional ID, according to the coordinator.
type owner uint8

const (
	ownerUnclear    owner = iota // no response, or an ambiguous one: the session may continue and checks again
	ownerUs                      // this session: it continues
	ownerOther                   // another session has taken over: this one is fenced
	ownerNobody                  // the coordinator has expired the ID or never knew it: fatal for this session
	ownerUnknowable              // the epoch is rejected, and a timeout or late request cannot be told from a takeover: fatal, but not fenced
)

// claim is what a session knows about an identity it holds before it queries the
// coordinator for the owner.
type claim struct {
	held         identity
	tv2          bool
	registered   bool // the coordinator has had a transaction of held
	mayBeOpen    bool // a transaction of held may be open, or the coordinator has aborted it
	notCommitted bool // that transaction certainly was not committed
	mayReopen    bool // before TV2, a late request may have opened another transaction after that one's end
	lateTakeover bool // a first InitProducerId of this client may have arrived after its retry
	lostInit     lostInit
	nextAbort    nextAbort // set by query
}

// claimTo returns what the session knows of held.
func (s *Session) claimTo(held identity) claim {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := claim{held: held, lostInit: s.lostInit, mayReopen: s.late.expectsWork(held), lateTakeover: time.Now().Before(s.late.takeoverUntil)}
	if t := s.txn; t != nil && t.ident == held {
		ended := t.stage == stageEnded
		commitInDoubt := t.endInDoubt && t.ending == committing
		c.tv2, c.registered = t.tv2(), t.registered
		// A request without a response may arrive after the end and open another transaction.
		c.mayBeOpen = !ended && t.worked && !t.neverOpenedLocked() || ended && t.workInDoubt
		c.notCommitted = !ended && t.registered && !t.prepared && (!commitInDoubt || t.seenOpen)
		if t.abortBumpedLocked() {
			c.mayBeOpen, c.notCommitted = true, true
		}
		c.mayReopen = c.mayReopen && (ended || t.endInDoubt || t.prepared)
	}
	return c
}

// abortBumpedLocked reports whether t's abort marker has shown that the abort bumped the epoch. The session may
// have read it before the coordinator reported the abort, and so still hold the old epoch. s.mu is held.
func (t *transaction) abortBumpedLocked() bool {
	return t.stage == stageEnded && t.verdict == Aborted && t.evidence.Source == "marker" && t.evidence.ProducerEpoch != t.ident.Epoch
}

// neverOpenedLocked reports whether the coordinator certainly never had t: no more work is
// in flight, and all of it was rejected. An abort at the next epoch is then another
// owner's, not t's timeout. Under TV2, even a rejected request may register t. s.mu is
// held.
func (t *transaction) neverOpenedLocked() bool {
	return !t.tv2() && t.stage >= stageSealed && !t.registered && !t.workInDoubt && !t.staged && !t.prepared
}

// owner determines the owner of the transactional ID from the result of coordinator.DescribeConfirmed.
//
// It accounts for epoch bumps. Under TV2, ending a transaction bumps the epoch by one;
// before TV2, only the coordinator's timeout abort does. A takeover bumps it by one if no
// transaction is open, otherwise by two, or by one on some brokers. A single bump can
// therefore be ours or another session's, and ownerOther is returned only if it cannot be ours.
func (c claim) owner(st txnState, err error) owner {
	now := st.Identity()
	oneAhead := c.held.LeadsTo(now)
	switch {
	case errors.Is(err, kerr.TransactionalIDNotFound):
		return ownerNobody
	case err != nil:
		return ownerUnclear
	case now == c.held, c.lostInit.hasRenewed(st), c.nextAbort == abortOfOurs:
		return ownerUs
	case c.nextAbort == abortOfSuccessor && !c.mayReopen:
		return ownerOther
	case c.nextAbort == abortOfSuccessor, c.nextAbort == abortOfEither:
		return ownerUnknowable
	case now.ID == c.held.ID && now.Epoch < c.held.Epoch:
		return ownerUnclear // a stale response
	case st.IsAbort() && oneAhead && (c.tv2 || c.notCommitted),
		st.IsCommit() && oneAhead && c.tv2,
		st.IsEmpty() && oneAhead && c.tv2 && c.registered: // some brokers forget how it ended
		return ownerUs
	case st.IsAbort() && oneAhead && c.mayBeOpen,
		c.aboutToBeAborted(st),
		st.IsEmpty() && c.perhapsOurInit(now): // InitProducerId leaves this state
		return ownerUnclear
	case st.IsAbort() && oneAhead && c.mayReopen,
		st.IsEmpty() && now.ID == c.held.ID && c.lateTakeover:
		return ownerUnknowable
	}
	return ownerOther
}

// perhapsOurInit reports whether an InitProducerId of this session that got no response may
// have produced the identity now, either alone or after an EndTxn that also got no
// response.
func (c claim) perhapsOurInit(now identity) bool {
	sent := c.lostInit.sent
	first := identity{ID: sent.ID, Epoch: sent.Epoch + 1}
	return sent != coordinator.NoIdentity && (sent.LeadsTo(now) || c.mayBeOpen && first.LeadsTo(now))
}

// aboutToBeAborted reports whether st may show our transaction timing out: the
// coordinator bumps the epoch first, waits for its replicas, and then changes the state.
// Another session that has found no transaction open, and has begun one, looks the same
// until that one ends.
func (c claim) aboutToBeAborted(st txnState) bool {
	return st.IsOngoing() && c.mayBeOpen && c.held.LeadsTo(st.Identity())
}

// abortLimit bounds how long query waits for such an abort.
const abortLimit = 2 * time.Second

// query describes the transactional ID, polling while the coordinator may be about to
// abort the transaction. It also determines whose abort the coordinator reports.
func (c *claim) query(ctx context.Context, s *Session) (txnState, error) {
	for began := time.Now(); ; {
		st, err := coordinator.DescribeConfirmed(ctx, s.tc, s.id)
		s.ledger.Observe(st)
		s.mu.Lock()
		s.late.observe(st)
		s.mu.Unlock()
		if err == nil && !c.tv2 && st.IsAbort() && c.held.LeadsTo(st.Identity()) {
			c.nextAbort, err = s.whoseAbort(ctx, c.held, st)
		}
		if err != nil || !c.aboutToBeAborted(st) || time.Since(began) > abortLimit {
			return st, err
		}
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			return txnState{}, context.Cause(ctx)
		}
	}
}

// describe queries the coordinator for the state of the transactional ID. It is
// read-only, so a fenced session may call it too.
//
// The response may be stale. Use coordinator.DescribeConfirmed for any conclusion about the
// outcome or the owner.
func (s *Session) describe(ctx context.Context) (txnState, error) {
	lane := s.lane
	select {
	case <-s.closed:
		lane = s.tc.LaneOf(s.id) // a dedicated lane is closed by now, but Outcome is still legal
	default:
	}
	return coordinator.Describe(ctx, lane, s.id)
}

// mayBeFence reports whether err is one of the codes with which a broker rejects the
// producer ID or epoch. They do not prove a takeover: the coordinator bumps the epoch
// itself when it aborts a timed-out transaction, and it may have forgotten the
// transactional ID.
func mayBeFence(err error) bool {
	return errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) ||
		errors.Is(err, kerr.InvalidProducerIDMapping)
}

var errTimedOutOrFenced = errors.New("the transaction has timed out or another session has taken over, " +
	"or a request of this client has arrived late, and the broker does not say which; " +
	"create a new session unless another process uses the transactional ID")

// timedOutOrFenced returns the cause of a session's failure for ownerUnknowable.
func timedOutOrFenced(rejection error) error {
	return fmt.Errorf("%w: %w", errTimedOutOrFenced, rejection)
}

// whoOwns queries the coordinator for the owner and current identity of the transactional
// ID. held is an identity of this session. Only ownerOther proves a takeover.
func (s *Session) whoOwns(ctx context.Context, held identity) (who owner, now identity, err error) {
	c := s.claimTo(held)
	st, err := c.query(ctx, s)
	return c.owner(st, err), st.Identity(), err
}

// ownerAfter looks up the owner if err may indicate fencing. If that is inconclusive it
// returns ownerUnclear: the transaction becomes abortable, and Abort checks again.
func (s *Session) ownerAfter(ctx context.Context, t *transaction, err error) owner {
	if !mayBeFence(err) {
		return ownerUnclear
	}
	who, _, _ := s.whoOwns(ctx, t.ident)
	return who
}

// produceLimit bounds how long the owner lookup delays reporting a failed record.
const produceLimit = 2 * time.Second

// ownerAfterProduceLocked is ownerAfter for a participant's failure. s.mu is held, but
// released during the lookup.
func (s *Session) ownerAfterProduceLocked(t *transaction, err error) owner {
	if !mayBeFence(err) || s.state != StateInTransaction || t.stage >= stageSealed {
		return ownerUnclear
	}
	t.calls++ // Commit and Abort wait for the lookup
	parent := t.ctx
	if parent.Err() != nil {
		parent = s.closing // participants are discarding their work; the abort waits for the lookup
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(parent, produceLimit)
	defer cancel()
	who := s.ownerAfter(ctx, t, err)
	s.mu.Lock()
	t.leaveLocked()
	return who
}

// failLocked moves the session to the error state that the retry table gives for err and
// the API key. who is the result of ownerAfter for err. s.mu is held.
func (s *Session) failLocked(op string, key int16, err error, who owner) *Error {
	if s.txn != nil && mayBeFence(err) {
		s.txn.foundAborted = true
	}
	ke, hasCode := errors.AsType[*kerr.Error](err)
	switch {
	case who == ownerOther:
		return s.killLocked(op, isFenced, err)
	case who == ownerUnknowable:
		return s.killLocked(op, 0, timedOutOrFenced(err))
	case who == ownerNobody, hasCode && !mayBeFence(err) && transport.Classify(key, ke.Code) == transport.ClassFatal:
		return s.killLocked(op, 0, err)
	}
	return s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted, false, err)
}

// killLocked moves the session to StateFatalError. The open transaction can never be
// committed, unless a commit of it is unresolved or another process may commit it. s.mu
// is held.
func (s *Session) killLocked(op string, f flags, err error) *Error {
	f |= isFatal
	switch t := s.txn; {
	case t == nil, t.stage == stageEnded && t.verdict == Aborted, t.stage != stageEnded && !t.commitUnresolvedLocked() && !t.prepared:
		f |= isNotCommitted
	}
	e := s.moveLocked(statemachine.Kill, op, f, false, err)
	if s.txn != nil {
		s.txn.closeGateLocked()
		s.txn.cancel(ErrState)
	}
	s.heartbeats.stop()
	return e
}
