package txnsession

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/wait"
)

// owner is the current owner of a transactional ID, according to the coordinator.
type owner uint8

const (
	ownerUnclear    owner = iota // no response, or an ambiguous one: the session may continue and checks again
	ownerUs                      // this session: it continues
	ownerOther                   // another session has taken over: this one is fenced
	ownerNobody                  // the coordinator has expired the ID or never knew it: fatal for this session
	ownerUnknowable              // the epoch is rejected, and a timeout cannot be told from a takeover: fatal, but not fenced
)

// claim is what a session knows about an identity it holds before it queries the
// coordinator for the owner.
type claim struct {
	held         identity
	tv2          bool
	registered   bool      // the coordinator has had a transaction of held
	mayBeOpen    bool      // a transaction of held may be open, or the coordinator has aborted it
	notCommitted bool      // that transaction certainly was not committed
	lostInit     identity  // the identity sent in an InitProducerId that got no response
	lostTimeout  int32     // its timeout in milliseconds, if the ID had expired: see renewalTimeoutLocked
	nextAbort    nextAbort // set by query
}

// claimTo returns what the session knows of held.
func (s *Session) claimTo(held identity) claim {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := claim{held: held, lostInit: s.lostInit, lostTimeout: s.lostTimeout}
	if t := s.txn; t != nil && t.ident == held {
		ended := t.stage == stageEnded
		commitInDoubt := t.endInDoubt && t.ending == committing
		c.tv2, c.registered = t.tv2(), t.registered
		// A request without a response may arrive after the end and open another transaction.
		c.mayBeOpen = !ended && t.worked && !t.neverOpenedLocked() || ended && t.workInDoubt
		c.notCommitted = !ended && t.registered && !t.prepared && (!commitInDoubt || t.seenOpen)
	}
	return c
}

// neverOpenedLocked reports whether the coordinator certainly never had t: no more work is
// in flight, and all of it was rejected. An abort at the next epoch is then another
// owner's, not t's timeout. Under TV2, even a rejected request may register t. s.mu is
// held.
func (t *transaction) neverOpenedLocked() bool {
	return !t.tv2() && t.stage >= stageSealed && !t.registered && !t.workInDoubt && !t.staged && !t.prepared
}

// owner determines the owner of the transactional ID from the result of describeConfirmed.
//
// It accounts for epoch bumps. Under TV2, ending a transaction bumps the epoch by one;
// before TV2, only the coordinator's timeout abort does. A takeover bumps it by one if no
// transaction is open, otherwise by two, or by one on some brokers. A single bump can
// therefore be ours or another session's, and ownerOther is returned only if it cannot be ours.
func (c claim) owner(st txnState, err error) owner {
	now := identity{st.ProducerID, st.ProducerEpoch}
	oneAhead := c.held.leadsTo(now)
	switch {
	case errors.Is(err, kerr.TransactionalIDNotFound):
		return ownerNobody
	case err != nil:
		return ownerUnclear
	case now == c.held, c.isOurRenewal(st):
		return ownerUs
	case c.nextAbort == abortOfSuccessor:
		return ownerOther
	case c.nextAbort == abortOfEither:
		return ownerUnknowable
	case now.id == c.held.id && now.epoch < c.held.epoch:
		return ownerUnclear // a stale response
	case strings.HasSuffix(st.State, "Abort") && oneAhead && (c.tv2 || c.notCommitted),
		strings.HasSuffix(st.State, "Commit") && oneAhead && c.tv2,
		st.State == "Empty" && oneAhead && c.tv2 && c.registered: // some brokers forget how it ended
		return ownerUs
	case strings.HasSuffix(st.State, "Abort") && oneAhead && c.mayBeOpen,
		c.aboutToBeAborted(st),
		st.State == "Empty" && c.perhapsOurInit(now): // InitProducerId leaves this state
		return ownerUnclear
	}
	return ownerOther
}

// perhapsOurInit reports whether an InitProducerId of this session that got no response may
// have produced the identity now, either alone or after an EndTxn that also got no
// response.
func (c claim) perhapsOurInit(now identity) bool {
	first := identity{c.lostInit.id, c.lostInit.epoch + 1}
	return c.lostInit != noIdentity && (c.lostInit.leadsTo(now) || c.mayBeOpen && first.leadsTo(now))
}

// isOurRenewal reports whether st results from an InitProducerId of this session that got no
// response, and gave the expired ID a new producer ID.
func (c claim) isOurRenewal(st txnState) bool {
	return c.lostTimeout != 0 && st.TimeoutMillis == c.lostTimeout && st.State == "Empty" && st.ProducerEpoch == 0
}

// aboutToBeAborted reports whether st may show our transaction timing out: the
// coordinator bumps the epoch first, waits for its replicas, and then changes the state.
// Another session that has found no transaction open, and has begun one, looks the same
// until that one ends.
func (c claim) aboutToBeAborted(st txnState) bool {
	return st.State == "Ongoing" && c.mayBeOpen && c.held.leadsTo(identity{st.ProducerID, st.ProducerEpoch})
}

// abortLimit bounds how long query waits for such an abort.
const abortLimit = 2 * time.Second

// query describes the transactional ID, polling while the coordinator may be about to
// abort the transaction. It also determines whose abort the coordinator reports.
func (c *claim) query(ctx context.Context, s *Session) (txnState, error) {
	for began := time.Now(); ; {
		st, err := describeConfirmed(ctx, s.tc, s.id)
		s.observe(st)
		if err == nil && !c.tv2 && strings.HasSuffix(st.State, "Abort") && c.held.leadsTo(identity{st.ProducerID, st.ProducerEpoch}) {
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

// lastEpoch is the highest epoch that a transaction may have (KIP-890).
const lastEpoch = math.MaxInt16 - 1

// leadsTo reports whether ending a transaction with this identity may have left the
// coordinator with the identity now: the next epoch, or a new producer ID after the last
// one.
func (id identity) leadsTo(now identity) bool {
	if now.id != id.id {
		return now.epoch == 0 && id.epoch == lastEpoch
	}
	return now.epoch == id.epoch+1
}
