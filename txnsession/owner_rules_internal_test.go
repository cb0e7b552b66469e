package txnsession

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// allOwnerFacts yields every combination, even those that no broker produces.
func allOwnerFacts() iter.Seq[ownerFacts] {
	return func(yield func(ownerFacts) bool) {
		for n := 0; ; n++ {
			rest := n
			next := func(values int) uint8 {
				defer func() { rest /= values }()
				return uint8(rest % values)
			}
			f := ownerFacts{
				epoch: epochReport(next(int(epochLater) + 1)), state: stateReport(next(int(stateAborted) + 1)),
				lastInit: initSender(next(int(initLateTakeover) + 1)), start: startReport(next(int(startLater) + 1)),
				txn: txnStanding(next(int(txnTimedOut) + 1)),
				tv2: next(2) == 1, isOverdue: next(2) == 1, mayHaveOpened: next(2) == 1, bumpsTwice: next(2) == 1, cannotBeAborting: next(2) == 1,
				hasTakeoverTag: next(2) == 1, mayHaveSentAbort: next(2) == 1,
			}
			if rest > 0 || !yield(f) {
				return
			}
		}
	}
}

func TestJudgeOwner(t *testing.T) {
	cases, used := 0, make(map[*ownerRule]bool)
	for f := range allOwnerFacts() {
		cases++
		rule := judgeOwner(f)
		used[rule] = true
		who := rule.owner
		check := func(holds bool, what string) {
			if !holds {
				t.Fatalf("%s: %+v gives owner %d by %q", what, f, who, rule.when)
			}
		}
		check((who == ownerNobody) == (f.epoch == epochForgotten), "expiry is the coordinator's word")
		if f.epoch == epochSkipped {
			mayBeOwnInit := f.lastInit == initLostRenewal || f.lastInit == initLateTakeover
			isIdentified := f.txn == txnBumped || f.txn == txnTimedOut || f.start == startSeen || f.hasConfirmedStart()
			leavesNoRoom := f.tv2 && (f.txn == txnOpen || f.txn == txnPrepared) && f.hasTakeoverTag
			hasEvidence := isIdentified || leavesNoRoom || f.lastInit == initOurRenewal
			needsNoSuccessor := f.isOverdue || f.mayHaveOpened || f.mayHaveSentAbort
			check((who == ownerOther) == (!mayBeOwnInit && !hasEvidence && !needsNoSuccessor), "a false fence, or a missed one")
			check(mayBeOwnInit || (who == ownerUs) == hasEvidence, "adopts a skipped epoch without evidence, or stops despite it")
			continue
		}
		if f.epoch != epochNext && f.epoch != epochLater {
			check(who != ownerOther && who != ownerUnknowable, "a stop although the epoch was not bumped")
			check((who == ownerUs) == (f.epoch == epochHeld), "continues without its epoch, or stops with it")
			continue
		}
		hasOwnTag := f.lastInit == initOurRenewal || f.lastInit == initOurRevival
		mayBeOwnInit := f.lastInit == initLostRenewal || f.lastInit == initLateTakeover
		hasMarker := f.txn == txnBumped || f.txn == txnTimedOut
		isConfirmed := f.tv2 && f.txn == txnOpen || f.hasConfirmedStart()
		isOwnEnd := f.tv2 && f.txn == txnEndInDoubt && f.state != stateEmpty || f.txn == txnPrepared
		isForeign := f.lastInit == initForeign

		// 1. Every takeover is reported.
		check(hasOwnTag || mayBeOwnInit || f.mayHaveTxn() || who == ownerOther, "nothing of the session explains the epoch")
		check(!isForeign || hasMarker || isConfirmed || who == ownerOther, "another timeout, and no proof against a successor")
		check(f.epoch != epochLater || f.txn == txnTimedOut || mayBeOwnInit || who == ownerOther, "two bumps")

		// 2. The session does not continue if there may be a successor.
		if who == ownerUs {
			startFits := f.startsNearRegistration() && f.isOverdue && f.txn != txnAbortedInPlace
			isKafkasAbort := f.txn == txnOpen && f.bumpsTwice
			isProven := hasOwnTag || hasMarker || isConfirmed
			isOwnAbort := f.state == stateAborted && (f.tv2 || startFits || isKafkasAbort)
			check(f.epoch == epochNext && f.state != stateOngoing, "adopts an epoch that is in use")
			check(isProven || isOwnAbort || isOwnEnd, "continues without evidence")
		}

		// 3. It continues if there is none.
		if f.epoch == epochNext && f.state != stateOngoing && !mayBeOwnInit {
			check(!hasOwnTag && !hasMarker || who == ownerUs, "stops despite proof")
			isLostRegistration := f.mayHaveOpened && f.state == stateAborted && f.start == startDuringRegistration
			mayTimeOut := f.isOverdue && f.txn != txnPending && f.txn != txnAbortedInPlace
			check(!isLostRegistration || !mayTimeOut || f.lastInit != initPerhapsOurs || who == ownerUs, "stops for a lost registration")
		}

		// The facts that cost a request are fetched whenever they can change the owner of a pre-TV2 abort.
		with := f
		with.bumpsTwice = true
		check(judgeOwner(with).owner == who || f.isUnexplainedAbort(), "the kind of broker is not queried")
	}
	require.Equal(t, 7*4*6*6*8*128, cases)
	require.Len(t, used, len(ownerRules), "a rule is unreachable")
}

// TestOwnerOfTheTransactionalID covers the step from a session's state to the facts.
func TestOwnerOfTheTransactionalID(t *testing.T) {
	state := func(s string, id int64, epoch int16) txnState {
		return txnState{State: s, ProducerID: id, ProducerEpoch: epoch}
	}
	session := func(epoch, version int16, setUp func(*Session, *transaction)) *Session {
		s := &Session{ident: identity{ID: 7, Epoch: epoch}, tenure: newTenure(), cfg: config{txnTimeout: time.Minute}}
		s.txn = s.newTransaction(s.ident, version)
		setUp(s, s.txn)
		return s
	}
	idle := func(*Session, *transaction) {}
	open := func(_ *Session, t *transaction) { t.hasWork, t.registered = true, true }
	ending := func(_ *Session, t *transaction) { t.hasWork, t.registered, t.endInDoubt = true, true, true }
	lostInit := func(s *Session, _ *transaction) {
		s.tenure.recordRenewal(s.ident, s.ident, initTimeout{}, transport.Result{Err: os.ErrClosed, NoResponse: true})
	}
	lostInitAfterEnd := func(s *Session, _ *transaction) {
		s.tenure.recordRenewal(s.ident, identity{ID: 7, Epoch: 4}, initTimeout{}, transport.Result{Err: os.ErrClosed, NoResponse: true})
	}
	for _, c := range []struct {
		name string
		s    *Session
		st   txnState
		err  error
		want owner
	}{
		{"our transaction is open", session(3, 2, open), state("Ongoing", 7, 3), nil, ownerUs},
		{"our transaction was committed", session(3, 2, ending), state("CompleteCommit", 7, 4), nil, ownerUs},
		{"our transaction timed out", session(3, 2, open), state("PrepareAbort", 7, 4), nil, ownerUs},
		{"our transaction has ended, and the broker forgets how", session(3, 2, ending), state("Empty", 7, 4), nil, ownerUs},
		{"somebody found our last epoch's transaction open", session(32766, 2, open), state("Empty", 8, 0), nil, ownerOther},
		{"somebody has initialized", session(3, 2, idle), state("Empty", 7, 4), nil, ownerOther},
		{"and works", session(3, 2, idle), state("Ongoing", 7, 4), nil, ownerOther},
		{"and has committed", session(3, 2, idle), state("CompleteCommit", 7, 5), nil, ownerOther},
		{"and has exhausted the epochs", session(3, 2, open), state("CompleteCommit", 8, 0), nil, ownerOther},
		{"our transaction was the last of its producer ID", session(32766, 2, ending), state("CompleteCommit", 8, 0), nil, ownerUs},
		{"the response is older than what we hold", session(3, 2, open), state("CompleteCommit", 7, 2), nil, ownerUnclear},
		{"forgotten", session(3, 2, idle), txnState{}, kerr.TransactionalIDNotFound, ownerNobody},
		{"our own Initialize has got no response", session(3, 2, lostInit), state("Empty", 7, 4), nil, ownerUnclear},
		{"nor has the end before it", session(3, 2, lostInitAfterEnd), state("Empty", 7, 5), nil, ownerUnclear},
		{"and the Initialize has not arrived", session(3, 0, lostInitAfterEnd), state("CompleteAbort", 7, 4), nil, ownerUs},
		{"TV0: our transaction timed out", session(3, 0, open), state("CompleteAbort", 7, 4), nil, ownerUs},
		{"TV0: and is about to be aborted", session(3, 0, open), state("Ongoing", 7, 4), nil, ownerUnclear},
		{"TV0: ours timed out, or somebody aborted after its commit", session(3, 0, ending), state("CompleteAbort", 7, 4), nil, ownerUnknowable},
		{"TV0: somebody has aborted, we had nothing open", session(3, 0, idle), state("CompleteAbort", 7, 4), nil, ownerOther},
		{"TV0: somebody has committed", session(3, 0, open), state("CompleteCommit", 7, 4), nil, ownerOther},
		{"TV0: somebody found ours open", session(3, 0, open), state("Empty", 7, 5), nil, ownerOther},
		{"no response", session(3, 2, open), txnState{}, errors.New("no response"), ownerUnclear},
	} {
		q := c.s.newOwnerInquiry(c.s.ident)
		q.st, q.err, q.bumpsTwice = c.st, c.err, true
		require.Equal(t, c.want, judgeOwner(q.facts()).owner, c.name)
	}
}

// The table in docs/internals/ownership.md must list the rules.
func TestOwnershipPage(t *testing.T) {
	const path, header = "../docs/internals/ownership.md", "| | if | owner | because |\n|---|---|---|---|\n"
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	text, _, found := strings.Cut(string(have), header)
	require.True(t, found)
	var page strings.Builder
	page.WriteString(text + header)
	for i, rule := range ownerRules {
		fmt.Fprintf(&page, "| %d | %s | %s | %s |\n", i+1, rule.when, ownerNames[rule.owner], rule.why)
	}
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(page.String()), 0o600))
		return
	}
	require.Equal(t, page.String(), string(have), "run: go test ./txnsession -run TestOwnershipPage -update")
}

var ownerNames = [...]string{"unclear", "us", "another", "nobody", "unknowable"}
