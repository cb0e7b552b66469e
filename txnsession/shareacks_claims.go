package txnsession

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/shareack"
)

// claimingMembers holds a netclient's share consumers that have a claim log. AddShareAcks gets only the IDs of a
// group and a member, and finds the consumer here if the cluster lacks KIP-1289.
type claimingMembers struct {
	mu    sync.RWMutex
	byKey map[shareMemberKey]*claimingMember
}

// shareMemberKey omits the member epoch, because a claim is valid in any epoch.
type shareMemberKey struct{ group, memberID string }

// claimingMember is a share consumer with a claim log.
type claimingMember struct {
	stage rangeStager

	// needsClaims means that an AddShareAcks for this member has found the cluster without KIP-1289. It is never
	// reset: each new check would query every broker, and a member that stopped writing claims after an upgrade
	// would hide its commits from the members that still rely on them.
	needsClaims atomic.Bool
}

// rangeStager looks up a consumer's records by their offsets, and calls add to put them into the transaction
// of s. It stages all of them or none, and does no I/O.
type rangeStager func(s *Session, ranges []shareack.Ack, add func(Participant, *shareWork) error) error

func claimingMembersOf(tc *transport.Client) *claimingMembers {
	return door.Get(tc.ClaimingMembers(), func() *claimingMembers {
		return &claimingMembers{byKey: make(map[shareMemberKey]*claimingMember)}
	})
}

func (ms *claimingMembers) register(key shareMemberKey, stage rangeStager) (unregister func()) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.byKey[key] = &claimingMember{stage: stage}
	return func() {
		ms.mu.Lock()
		defer ms.mu.Unlock()
		delete(ms.byKey, key)
	}
}

// find returns the member that a request names, or nil.
func (ms *claimingMembers) find(r *shareack.Request) *claimingMember {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	return ms.byKey[shareMemberKey{r.Group, r.MemberID}]
}

// claimThrough completes an AddShareAcks through the member's claim log. The caller is counted in t.calls.
//
// Every failure makes the transaction abortable, so that the output cannot commit without its claim.
//
// The consumer does not enter the transaction a second time, as its AcknowledgeTransactionally would: a Commit may
// have closed the gate, and be waiting for this very call.
func (s *Session) claimThrough(ctx context.Context, t *transaction, w *work, member *claimingMember, ranges []shareack.Ack) error {
	err := member.stage(s, ranges, func(p Participant, acks *shareWork) error {
		if err := s.checkClaims(t, acks); err != nil {
			return err
		}
		return s.addClaims(t, p, acks)
	})
	if err != nil {
		// A program may fall back to AcknowledgeTransactionally after ErrShareAcksUnsupported, as for a range with a gap.
		err = &messageError{"using the consumer's claim log: " + err.Error(), []error{err, ErrShareAcksUnsupported}}
		return s.workFailed(ctx, t, w, transport.Result{Err: err, Class: transport.ClassAbortable})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	w.forget(t)
	return nil
}
