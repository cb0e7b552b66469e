package publishtest_test

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

// outage is a fault that lasts for a while.
type outage string

const (
	cut         outage = "cut"
	blackhole   outage = "blackhole"
	nodeKill    outage = "node kill"
	nodeFreeze  outage = "node freeze"
	markerStall outage = "marker stall"
	offline     outage = "offline partition"
)

var lossyRequests = []kmsg.Key{kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.Produce, kmsg.EndTxn, kmsg.DescribeTransactions}

// injectLosses makes nw lose a share of the requests and responses while w.isLossy is true. It delays all other
// responses, because calls would not overlap if a transaction took no time.
func (w *world) injectLosses(nw *faultnet.Net) {
	var mu sync.Mutex
	rng := fork(w.rng)
	always := faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever}
	for _, action := range []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter} {
		loss := always
		loss.Action = action
		loss.Match = func(r faultnet.Request) bool {
			mu.Lock()
			defer mu.Unlock()
			isExposed := w.isLossy.Load() && slices.Contains(lossyRequests, kmsg.Key(r.Key))
			return isExposed && chance(rng, w.plan.LossPercent)
		}
		nw.Inject(loss)
	}
	latency := always
	latency.Action = faultnet.Delay
	latency.Delay = w.plan.Latency
	nw.Inject(latency)
}

// awaitMidWave returns while the response to a request is on its way, usually to a Produce or an EndTxn. The wait is
// limited, because the callers may be blocked.
func (w *world) awaitMidWave(rng *rand.Rand) {
	testkit.Pause(upTo(rng, 6*w.plan.Latency))
	key := pick(rng, txntest.AnyKey, int16(kmsg.Produce), int16(kmsg.EndTxn), int16(kmsg.EndTxn))
	before := w.cluster.Requests(key)
	for range 40 {
		testkit.Pause(w.plan.Latency / 2)
		if w.cluster.Requests(key) > before {
			return
		}
	}
}

// suffer lets an outage happen in the middle of the current wave, and counts it if it has hit a request.
func (w *world) suffer(kind outage) {
	w.awaitMidWave(w.rng)
	length := pick(w.rng, 100*time.Millisecond, time.Second, 4*time.Second, 15*time.Second)
	length += upTo(w.rng, length)
	w.notef("%s for %v", kind, length)
	inFlightSince := time.Now().Add(-w.plan.Latency)
	end := w.begin(kind)
	testkit.Pause(length)
	dueBefore := time.Now().Add(-2 * w.plan.Latency)
	hasHit := slices.ContainsFunc(w.requests(), func(r faultnet.Request) bool {
		isDuring := r.At.After(inFlightSince) && r.At.Before(dueBefore)
		return isDuring && isHitBy(kind, r)
	})
	if hasHit {
		w.events.add(string(kind))
	}
	end()
}

// isHitBy reports whether a request that was sent during an outage shows its effect.
func isHitBy(kind outage, r faultnet.Request) bool {
	if kind == offline {
		resp, err := r.DecodeResponse()
		return err == nil && slices.Contains(faultnet.ErrorCodes(resp), kerr.LeaderNotAvailable.Code)
	}
	if kind == markerStall {
		return kmsg.Key(r.Key) == kmsg.EndTxn && r.Served
	}
	isRandomLoss := r.Action == faultnet.CutBefore || r.Action == faultnet.CutAfter
	return !r.Responded && !isRandomLoss
}

func (w *world) begin(kind outage) (end func()) {
	node := w.rng.Int32N(int32(w.plan.Brokers))
	switch kind {
	case cut:
		w.eachNet((*faultnet.Net).DownAll)
		end = func() { w.eachNet((*faultnet.Net).UpAll) }
	case blackhole:
		w.eachNet((*faultnet.Net).BlackholeAll)
		end = func() { w.eachNet((*faultnet.Net).HealAll) }
	case nodeKill:
		require.NoError(w, w.cluster.KillNode(node))
		end = func() { require.NoError(w, w.cluster.RestartNode(node)) }
	case nodeFreeze:
		require.NoError(w, w.cluster.FreezeNode(node))
		end = func() { require.NoError(w, w.cluster.WakeNode(node, pick(w.rng, 0, 3))) }
	case markerStall:
		end = w.cluster.StallMarkers()
	case offline:
		end = w.takeOffline()
	}
	return end
}

// takeOffline also breaks the connections, as the death of a leader does. No client can repair a marker that was
// lost in an outage of which it has had no sign.
func (w *world) takeOffline() (restore func()) {
	topic := pick(w.rng, topics...)
	partition := w.rng.Int32N(partitions)
	w.notef("%s/%d is offline", topic, partition)
	restore, err := w.cluster.TakeOffline(topic, partition)
	require.NoError(w, err)
	w.eachNet((*faultnet.Net).DownAll)
	w.eachNet((*faultnet.Net).UpAll)
	return restore
}

func (w *world) eachNet(do func(*faultnet.Net)) {
	for _, p := range w.processes {
		do(p.net)
	}
}

func (w *world) requests() (all []faultnet.Request) {
	for _, p := range w.processes {
		all = append(all, p.net.Log()...)
	}
	return all
}

func (w *world) countLosses() {
	for _, r := range w.requests() {
		isResponseLost := r.Action == faultnet.CutAfter && r.Served
		switch {
		case r.Action == faultnet.CutBefore:
			w.events.add(lostRequest)
		case isResponseLost && kmsg.Key(r.Key) == kmsg.EndTxn:
			w.events.add(lostEndTxnResponse)
		case isResponseLost && kmsg.Key(r.Key) == kmsg.Produce:
			w.events.add(lostProduceResponse)
		}
	}
	for range door.Of(w.cluster).LostMarkers() {
		w.events.add(lostMarker)
	}
}

func (w *world) explainFailure() {
	if !w.Failed() {
		return
	}
	for _, line := range w.log.Lines("") {
		w.Log(line)
	}
	for _, loss := range door.Of(w.cluster).LostMarkers() {
		if !loss.IsRepaired() {
			w.Logf("unrepaired marker: %+v", loss)
		}
	}
}
