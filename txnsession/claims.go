package txnsession

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/shareack"
)

var errClaimsTwoPhase = errors.New("transactions of a TwoPhaseCommit session never time out, so other members would wait forever for the records of a crashed member")

// addClaims adds share group records to t that are acknowledged after the commit. Until
// then the claim log tracks them: the participants write and validate their claim.
func (s *Session) addClaims(t *transaction, p Participant, acks *shareWork) error {
	reject := func(why error) error {
		return s.fail(opShareAcks, isNeverSent, false, fmt.Errorf("%w: %w", acks.Claims.Rejected, why))
	}
	switch {
	case !t.tv2():
		return reject(shareack.ErrClaimsNeedTV2)
	case s.cfg.twoPhase:
		return reject(errClaimsTwoPhase)
	}
	s.limitTimeout(acks.Claims.Lock)
	return s.beginShareAcks(t, p, acks)
}

// limitTimeout caps the timeout of future transactions at the record lock duration. If
// this process dies after it has written a claim, other members wait for that transaction
// to time out.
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
		s.tc.Logger().Log(kgo.LogLevelWarn, "TransactionTimeout is longer than the lock duration of the share group; if this process dies, others may wait that long for its records",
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
