package owner

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ours is the identity of the session in these tests.
var ours = identity{ID: 7, Epoch: 3}

// noResponse is the result of a request whose connection broke.
var noResponse = transport.Result{Err: os.ErrClosed, NoResponse: true}

// report returns a coordinator's state for the session's producer ID.
func report(state string, epoch int16) txnState {
	return txnState{State: state, ProducerID: ours.ID, ProducerEpoch: epoch}
}

func TestStandingOfATransaction(t *testing.T) {
	commitInPlace := &Marker{IsCommit: true, Epoch: ours.Epoch}
	abortInPlace := &Marker{Epoch: ours.Epoch}
	for name, c := range map[string]struct {
		txn  Txn
		want txnStanding
	}{
		"no work":                    {Txn{TV2: true}, txnNone},
		"a marker shows the timeout": {Txn{TV2: true, HasTimedOut: true, Marker: &Marker{Epoch: 4}}, txnTimedOut},
		"a marker shows a bump":      {Txn{Marker: &Marker{Epoch: 4}}, txnBumped},

		"TV2: empty hand-off":         {Txn{TV2: true, IsPrepared: true}, txnPending},
		"TV2: unconfirmed":            {Txn{TV2: true, HasWork: true}, txnPending},
		"TV2: unconfirmed and ended":  {Txn{TV2: true, HasWork: true, HasEnded: true}, txnEndInDoubt},
		"TV2: registered":             {Txn{TV2: true, HasWork: true, IsRegistered: true, EndInDoubt: true}, txnOpen},
		"TV2: prepared":               {Txn{TV2: true, HasWork: true, IsRegistered: true, IsPrepared: true}, txnPrepared},
		"TV2: prepared in two phases": {Txn{TV2: true, HasWork: true, IsRegistered: true, IsPrepared: true, IsTwoPhase: true}, txnEndInDoubt},

		"TV0: empty hand-off":         {Txn{IsPrepared: true}, txnNone},
		"TV0: unconfirmed":            {Txn{HasWork: true}, txnPending},
		"TV0: unconfirmed and sealed": {Txn{HasWork: true, IsSealed: true, EndInDoubt: true}, txnNone},
		"TV0: registered":             {Txn{HasWork: true, IsRegistered: true, WasSeenAtItsEpoch: true}, txnOpen},
		"TV0: end in doubt":           {Txn{HasWork: true, IsRegistered: true, EndInDoubt: true}, txnEndInDoubt},
		"TV0: prepared":               {Txn{HasWork: true, IsPrepared: true}, txnEndInDoubt},
		"TV0: ended unseen":           {Txn{HasWork: true, IsRegistered: true, HasEnded: true}, txnEndInDoubt},
		"TV0: ended at its epoch":     {Txn{HasWork: true, IsRegistered: true, HasEnded: true, WasSeenAtItsEpoch: true}, txnNone},
		"TV0: commit marker":          {Txn{HasWork: true, IsRegistered: true, Marker: commitInPlace}, txnNone},
		"TV0: abort marker":           {Txn{HasWork: true, IsRegistered: true, Marker: abortInPlace}, txnAbortedInPlace},
	} {
		assert.Equal(t, c.want, c.txn.standing(ours, report("CompleteAbort", 4)), name)
	}
	emptyHandOff := Txn{TV2: true, IsPrepared: true}
	assert.Equal(t, txnNone, emptyHandOff.standing(ours, report("CompleteCommit", 4)), "an empty hand-off explains only an abort")
}

func TestStartTimeIsComparedWithTheRegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := time.Now().Add(-time.Minute)
		txn := Txn{
			Opening:     coordinator.Opening{From: from, By: from.Add(time.Second)},
			StartMillis: from.UnixMilli() + 9000,
		}
		for millis, want := range map[int64]startReport{
			-2001: startUnusable, -2000: startSoonBefore, -1: startSoonBefore,
			0: startDuringRegistration, 1000: startDuringRegistration,
			1001: startSoonAfter, 3000: startSoonAfter,
			3001: startLater, 9000: startSeen, 60_000: startLater, 60_001: startUnusable,
		} {
			assert.Equal(t, want, txn.compareStart(from.UnixMilli()+millis), "%d ms after the registration began", millis)
		}
		assert.Equal(t, startUnusable, new(Txn).compareStart(0), "nothing was registered")
	})
}

func TestEpochIsComparedWithTheSessions(t *testing.T) {
	last := identity{ID: ours.ID, Epoch: coordinator.LastEpoch}
	skippedWith := func(txn *Txn) Evidence {
		return Evidence{Held: ours, State: report("CompleteAbort", 5), AbortMaySkip: true, Txn: txn}
	}
	for name, c := range map[string]struct {
		evidence Evidence
		want     epochReport
	}{
		"expired":     {Evidence{Err: kerr.TransactionalIDNotFound}, epochForgotten},
		"no response": {Evidence{Err: os.ErrClosed}, epochUnreported},
		"earlier":     {Evidence{Held: ours, State: report("Empty", 2)}, epochEarlier},
		"same":        {Evidence{Held: ours, State: report("Empty", 3)}, epochHeld},
		"next":        {Evidence{Held: ours, State: report("Empty", 4)}, epochNext},
		"later":       {Evidence{Held: ours, State: report("CompleteAbort", 5)}, epochLater},

		"another producer ID":             {Evidence{Held: ours, State: txnState{State: "Ongoing", ProducerID: 8}}, epochLater},
		"a commit at the last epoch":      {Evidence{Held: last, State: txnState{State: "CompleteCommit", ProducerID: 8}}, epochNext},
		"a takeover after the last epoch": {Evidence{Held: last, State: txnState{State: "Empty", ProducerID: 8}}, epochLater},

		"skipped":                          {skippedWith(nil), epochSkipped},
		"skipped, without a marker":        {skippedWith(&Txn{}), epochSkipped},
		"skipped, as the marker shows":     {skippedWith(&Txn{Marker: &Marker{Epoch: 5}}), epochSkipped},
		"the marker has the next epoch":    {skippedWith(&Txn{Marker: &Marker{Epoch: 4}}), epochLater},
		"the marker has the same epoch":    {skippedWith(&Txn{Marker: &Marker{Epoch: 3}}), epochLater},
		"a late request may have reopened": {skippedWith(&Txn{Marker: &Marker{Epoch: 3}, IsStaged: true}), epochSkipped},
	} {
		tn := NewTenure()
		assert.Equal(t, c.want, tn.Facts(c.evidence).epoch, name)
	}
}

func TestTransactionIsOverdueAfterItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now().Add(-time.Minute)
		txn := &Txn{Began: began}
		empty := &coordinator.Opening{From: began}
		tn := NewTenure()
		assert.True(t, tn.Facts(Evidence{Txn: txn, Timeout: time.Minute}).IsOverdue())
		assert.True(t, tn.Facts(Evidence{Empty: empty, Timeout: time.Minute}).IsOverdue())
		assert.False(t, tn.Facts(Evidence{Txn: txn, Timeout: time.Minute + 1}).IsOverdue())
		assert.False(t, tn.Facts(Evidence{Empty: empty, Timeout: time.Minute + 1}).IsOverdue())
		assert.False(t, tn.Facts(Evidence{Txn: txn, Timeout: time.Minute, IsEarlyAbort: true}).IsOverdue())
	})
}

func TestRequestWithoutAResponseMayHaveOpenedATransaction(t *testing.T) {
	tn := NewTenure()
	assert.False(t, tn.Facts(Evidence{Held: ours, Txn: &Txn{}}).mayHaveOpened)
	assert.False(t, tn.Facts(Evidence{Held: ours, Txn: &Txn{IsStaged: true, IsRegistered: true}}).mayHaveOpened)
	assert.True(t, tn.Facts(Evidence{Held: ours, Txn: &Txn{IsStaged: true}}).mayHaveOpened)
	assert.True(t, tn.Facts(Evidence{Held: ours, Empty: &coordinator.Opening{}}).mayHaveOpened)

	tn.RecordLostWork(ours)
	open := &Txn{HasWork: true, IsRegistered: true}
	assert.True(t, tn.Facts(Evidence{Held: ours, Txn: &Txn{}}).mayHaveOpened)
	assert.False(t, tn.Facts(Evidence{Held: ours, Txn: open}).mayHaveOpened, "it would have joined the open one")
	assert.False(t, tn.Facts(Evidence{Held: identity{ID: ours.ID, Epoch: 4}}).mayHaveOpened, "its epoch is stale")
}

func TestLostRenewalMayAbortATransactionThatNeverTimesOut(t *testing.T) {
	e := Evidence{Held: ours, State: report("Ongoing", 4), Txn: &Txn{HasWork: true, IsRegistered: true}}
	tn := NewTenure()
	assert.Equal(t, Unclear, tn.Facts(e).Owner())

	e.NeverTimesOut = true
	assert.Equal(t, Other, tn.Facts(e).Owner())
	assert.False(t, tn.Facts(e).mayHaveSentAbort)

	tn.RecordRenewal(ours, ours, InitTimeout{}, noResponse, false)
	assert.Equal(t, Unclear, tn.Facts(e).Owner())
	assert.True(t, tn.Facts(e).mayHaveSentAbort)
}
