package transport

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// pollMarkers polls as a poller would, for markers that take 20 to 60 ms, beside that many other busy sessions. It
// returns the fraction of the markers that were written after the estimated time, and the polls per transaction.
func pollMarkers(others uint64) (late, polls float64) {
	const adapting, measured = 500, 2000
	const roundTrip = 4 * time.Millisecond
	random := rand.New(rand.NewPCG(1, 2))
	var p markerPoller
	for i := range adapting + measured {
		if i == adapting {
			late, polls = 0, 0
		}
		take := 20*time.Millisecond + time.Duration(random.Int64N(int64(40*time.Millisecond)))
		if take > p.pace.usual {
			late++
		}
		m := &Markers{poller: &p, id: "id", others: others, hasOwnLane: true, ended: time.Now()}
		m.guess = p.pace.expected(m)
		m.deadline = m.ended.Add(markerWaitLimit)
		for m.Pending() && m.causesPolls() {
			sentAt := p.pace.earliest(m)
			if sharedAt := p.pace.latest(m); sharedAt.After(sentAt) { // another session's poll comes first
				sentAt = sentAt.Add(time.Duration(random.Int64N(int64(sharedAt.Sub(sentAt)))))
			}
			time.Sleep(time.Until(sentAt)) // the bubble's clock
			sentAt = time.Now()
			time.Sleep(roundTrip) // the bubble's clock
			var missing []string
			if sentAt.Sub(m.ended) < take {
				missing = []string{m.id}
			}
			p.applyPoll([]*Markers{m}, sentAt, missing, nil)
			polls++
		}
	}
	return late / measured, polls / measured
}

// Without any trusted guess, about 30% of the markers are late, and a lone session needs 2.7 polls.
func TestOnlyALoneSessionStopsPollingEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, polls := pollMarkers(0)
		require.Less(t, polls, 2.0)
		late, _ := pollMarkers(fewSessions)
		require.Less(t, late, 0.4, "the estimate must learn from the slow markers of busy sessions too")
	})
}
