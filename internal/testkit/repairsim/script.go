package repairsim

import (
	"slices"
	"time"
)

const stepsPerSeed = 20

// step is one action of a script. do reports whether it was possible in the current state.
type step struct {
	name   string
	weight int
	do     func(*world) bool
}

// healthySteps lose no marker.
var healthySteps = []step{
	{"produce", 7, (*world).produce},
	{"send offsets", 7, (*world).sendOffsets},
	{"whole transaction", 6, (*world).transact},
	{"hand over a group", 6, (*world).handOverGroup},
	{"commit", 7, func(w *world) bool { return w.endAny(true) }},
	{"abort", 5, func(w *world) bool { return w.endAny(false) }},
	{"abort and retry", 4, (*world).abortAndRetry},
	{"restart", 3, (*world).restart},
	{"crash", 2, (*world).crash},
	{"crash at a request", 2, (*world).crashAtRequest},
	{"take over", 3, (*world).takeOver},
	{"take over from kgo", 2, (*world).takeOverFromKgo},
	{"fail to take over", 1, (*world).failToTakeOver},
	{"zombie commits", 8, (*world).zombieCommits},
	{"neighbor begins", 2, (*world).neighborBegins},
	{"neighbor ends", 1, (*world).neighborEnds},
	{"loop input", 5, (*world).feedLoop},
	{"loop member starts", 2, (*world).startMember},
	{"loop member stops", 1, (*world).stopMember},
	{"loop member dies", 3, (*world).killMember},
	{"pause", 4, func(w *world) bool { return w.idle(w.upTo(time.Second)) }},
	{"idle", 5, func(w *world) bool { return w.idle(10*time.Second + w.upTo(20*time.Second)) }},
	{"move leaders", 4, (*world).moveLeaders},
	{"advance leader epochs", 3, (*world).advanceLeaderEpochs},
	{"move coordinator", 2, (*world).moveCoordinator},
	{"restart node", 2, (*world).restartNode},
	{"slow markers", 1, (*world).slowMarkers},
	{"reset connections", 5, (*world).resetConnections},
	{"cut request", 5, (*world).cutRequest},
}

// sessionSteps and backgroundSteps include outages. The first step of each table is always possible.
var sessionSteps = []step{
	{"produce", 5, (*world).produce},
	{"produce without waiting", 3, (*world).produceAsync},
	{"send offsets", 3, (*world).sendOffsets},
	{"whole transaction", 9, (*world).transact},
	{"transaction meets an outage", 9, (*world).transactInOutage},
	{"commit", 6, func(w *world) bool { return w.endAny(true) }},
	{"abort", 4, func(w *world) bool { return w.endAny(false) }},
	{"abort and retry", 2, (*world).abortAndRetry},
	{"restart", 2, (*world).restart},
	{"crash", 1, (*world).crash},
	{"crash at a request", 1, (*world).crashAtRequest},
	{"take over", 2, (*world).takeOver},
	{"zombie writes", 5, (*world).zombieWrites},
	{"zombie commits", 4, (*world).zombieCommits},
}

var backgroundSteps = []step{
	{"pause", 3, func(w *world) bool { return w.idle(w.upTo(time.Second)) }},
	{"operator aborts", 2, (*world).operatorAborts},
	{"pool transactions", 7, (*world).usePool},
	{"pool meets an outage", 7, (*world).usePoolInOutage},
	{"pool is replaced", 1, (*world).replacePool},
	{"neighbor begins", 1, (*world).neighborBegins},
	{"neighbor ends", 1, (*world).neighborEnds},
	{"loop input", 7, (*world).feedLoop},
	{"loop meets an outage", 9, (*world).feedLoopInOutage},
	{"loop member starts", 2, (*world).startMember},
	{"loop member stops", 1, (*world).stopMember},
	{"loop member dies", 2, (*world).killMember},
	{"idle", 3, func(w *world) bool { return w.idle(w.upTo(50 * time.Second)) }},
	{"outage begins", 4, (*world).beginOutage},
	{"outages end", 8, (*world).endOutages},
	{"move leaders", 1, (*world).moveLeaders},
	{"advance leader epochs", 1, (*world).advanceLeaderEpochs},
	{"slow markers", 1, (*world).slowMarkers},
	{"reset connections", 1, (*world).resetConnections},
	{"cut request", 2, (*world).cutRequest},
}

// steps leaves out the sessions in some seeds, so that the loop or the pool meets more outages.
func (w *world) steps() []step {
	switch {
	case !w.lossy:
		return healthySteps
	case w.loop == relayLoop, (w.loop != noLoop || w.pools) && w.oneIn(2):
		return backgroundSteps
	}
	return slices.Concat(sessionSteps, backgroundSteps)
}

// run draws the script. Each seed omits some steps and favors others, since a sequence of several particular
// steps would otherwise be rare.
func (w *world) run() {
	steps := w.steps()
	deck := []step{steps[0]}
	for _, s := range steps {
		deck = append(deck, slices.Repeat([]step{s}, s.weight*pick(w, 0, 1, 1, 4))...)
	}
	for done := 0; done < stepsPerSeed; {
		if s := pick(w, deck...); s.do(w) {
			w.events.add(s.name, 1)
			done++
		}
	}
}
