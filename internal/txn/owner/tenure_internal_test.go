package owner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

func TestTimeoutShowsWhoHasInitializedLast(t *testing.T) {
	tn := NewTenure()
	takeover := tn.Tagged(time.Minute, Takeover)
	renewal := tn.Tagged(time.Minute, Renewal)
	foreign := InitTimeout{Millis: 60_000}
	factsWith := func(timeout InitTimeout) Facts {
		st := report("Empty", 4)
		st.TimeoutMillis = timeout.Millis
		return tn.Facts(Evidence{Held: ours, State: st, TagsTakeover: true})
	}
	assert.Equal(t, initPerhapsOurs, factsWith(foreign).lastInit, "there is nothing to compare")

	tn.RecordTakeover(takeover, transport.LateTakeovers{})
	assert.Equal(t, initPerhapsOurs, factsWith(takeover).lastInit)
	assert.Equal(t, initForeign, factsWith(renewal).lastInit)
	assert.True(t, factsWith(takeover).hasTakeoverTag)
	assert.False(t, factsWith(foreign).hasTakeoverTag)

	tn.RecordRenewal(ours, ours, renewal, noResponse, false)
	assert.Equal(t, initOurRenewal, factsWith(renewal).lastInit)
	assert.Equal(t, initLostRenewal, factsWith(foreign).lastInit)

	tn.RecordRenewal(ours, ours, renewal, transport.Result{Err: kerr.ProducerFenced}, true)
	assert.Equal(t, initOurRenewal, factsWith(renewal).lastInit, "a restarted coordinator rejects the repeat")
	assert.Equal(t, initForeign, factsWith(foreign).lastInit)

	tn.RecordRenewal(ours, ours, renewal, transport.Result{}, false)
	assert.False(t, tn.HasLostRenewal())
	assert.Equal(t, initOurRenewal, factsWith(renewal).lastInit)
	assert.Equal(t, initPerhapsOurs, factsWith(takeover).lastInit, "some brokers keep the first timeout")
	assert.EqualValues(t, renewal.Millis, tn.Timeout().Milliseconds())
}

func TestRevivalLeadsToANewProducerID(t *testing.T) {
	tn := NewTenure()
	timeout := tn.Tagged(time.Minute, Revival)
	e := Evidence{Held: ours, State: txnState{State: "Empty", ProducerID: 8, TimeoutMillis: timeout.Millis}}
	assert.Equal(t, Other, tn.Facts(e).Owner())

	tn.RecordRenewal(ours, ours, timeout, noResponse, false)
	assert.Equal(t, Us, tn.Facts(e).Owner())
	assert.Equal(t, ours, tn.Latest(ours))

	tn.RecordRevival(ours, e.State.Identity())
	assert.Equal(t, e.State.Identity(), tn.Latest(ours))
}

func TestOnlyTheStartOfTheSessionsOpenTransactionIsRemembered(t *testing.T) {
	startAfterSeeing := func(seen txnState) startReport {
		aborted := report("CompleteAbort", 4)
		aborted.StartTimestamp = 1234
		seen.StartTimestamp = 1234
		tn := NewTenure()
		tn.Observe(ours, seen)
		return tn.Facts(Evidence{Held: ours, State: aborted}).start
	}
	assert.Equal(t, startSeen, startAfterSeeing(report("Ongoing", 3)))
	assert.Equal(t, startUnusable, startAfterSeeing(report("Ongoing", 4)))
	assert.Equal(t, startUnusable, startAfterSeeing(report("CompleteCommit", 3)))
}

func TestEmptyTransactionBelongsToOneIdentityUntilItEnds(t *testing.T) {
	opening := coordinator.Opening{From: time.Unix(1, 0)}
	tn := NewTenure()
	tn.RecordEmpty(ours, opening)
	assert.Equal(t, &opening, tn.EmptyOf(ours))
	assert.Nil(t, tn.EmptyOf(identity{ID: ours.ID, Epoch: 4}))

	tn.RecordEndOfEmpty()
	assert.Nil(t, tn.EmptyOf(ours))
}
