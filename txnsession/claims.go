package txnsession

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/shareack"
)

var errClaimsTwoPhase = errors.New("a session with TwoPhaseCommit has transactions without a time limit, and others would wait without end for the records of a member that has died")

// addClaims makes records of a share group part of t whose acknowledgements follow after the
// commit. Until then a claim log has them: the participants write and judge their claim.
func (s *Session) addClaims(t *transaction, p Participant, acks *shareack.Work) error {
	refuse := func(why error) error {
		return s.fail(opShareAcks, isNeverSent, false, fmt.Errorf("%w: %w", acks.Claims.Rejected, why))
	}
	switch {
	case !t.newRules():
		return refuse(shareack.ErrClaimsNeedTV2)
	case s.cfg.twoPhase:
		return refuse(errClaimsTwoPhase)
	}
	s.limitTimeout(acks.Claims.Lock)
	return s.beginShareAcks(t, p, acks)
}

// limitTimeout has the session's next transactions end no later than the lock of a record. If
// this process dies after it has written a claim, other members wait for that transaction to
// time out.
func (s *Session) limitTimeout(lock time.Duration) {
	s.mu.Lock()
	long := s.timeoutLocked() > lock && lock > 0
	warn := long && s.cfg.txnTimeoutSet && !s.warnedTimeout && !s.cfg.ofLoop
	s.warnedTimeout = s.warnedTimeout || warn
	if long && !s.cfg.txnTimeoutSet {
		s.claimTimeout, s.mustInit = lock, true // InitProducerId carries it
	}
	s.mu.Unlock()
	if warn {
		s.tc.Logger().Log(kgo.LogLevelWarn, "TransactionTimeout is longer than the lock of the share group's records; if this process dies, others may wait that long for its records",
			"transactional_id", s.id, "transaction_timeout", s.cfg.txnTimeout, "lock", lock)
	}
}

// timeoutLocked returns how long a transaction may stay open. s.mu is held.
func (s *Session) timeoutLocked() time.Duration {
	if s.claimTimeout > 0 {
		return s.claimTimeout
	}
	return s.cfg.txnTimeout
}

func init() {
	link.LoopSession = func() any { return sessionOpt{func(c *config) { c.ofLoop = true }} }
}
