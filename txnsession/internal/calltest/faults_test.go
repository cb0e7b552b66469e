package calltest_test

import (
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// shapeNetwork installs the losses, which disrupt turns on, and the latency. Only the first fault that matches a
// request applies, so the order matters.
func (w *world) shapeNetwork() {
	inject := func(f faultnet.Fault) {
		f.Key, f.Node, f.Times = faultnet.Any, faultnet.Any, faultnet.Forever
		w.kit.Net.Inject(f)
	}
	for _, action := range []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter} {
		inject(faultnet.Fault{Action: action, Match: func(r faultnet.Request) bool {
			w.noteLargeBatches(r)
			return w.isLossy.Load() && w.seen.note(action.String(), w.oneIn(8))
		}})
	}
	if w.latency > 0 {
		inject(faultnet.Fault{Action: faultnet.Delay, Delay: w.latency})
	}
}

// noteLargeBatches counts the requests with a batch that the broker will reject, and that can be divided.
func (w *world) noteLargeBatches(r faultnet.Request) {
	if kmsg.Key(r.Key) != kmsg.Produce {
		return
	}
	req := kmsg.ProduceRequest{Version: r.Version}
	assert.NoError(w, req.ReadFrom(r.Body))
	for _, topic := range req.Topics {
		for _, partition := range topic.Partitions {
			var batch kmsg.RecordBatch
			assert.NoError(w, batch.ReadFrom(partition.Records))
			w.seen.note("a batch must be divided", len(partition.Records) > maxBatchBytes && batch.NumRecords > 1)
		}
	}
}

// disrupt lets one or two faults happen, each shorter or longer than a transaction timeout of 10 s.
func (w *world) disrupt() {
	nw := w.kit.Net
	for range 1 + w.intN(2) {
		testkit.Pause(w.upTo(pick(w.dice, 50*time.Millisecond, 2*time.Second)))
		if w.firstFault.IsZero() {
			w.firstFault = time.Now()
		}
		length := w.upTo(pick(w.dice, time.Second, 20*time.Second))
		switch w.intN(5) {
		case 0:
			nw.BlackholeAll()
			testkit.Pause(length)
			nw.HealAll()
		case 1:
			nw.DownAll()
			testkit.Pause(length)
			nw.UpAll()
		case 2:
			node := int32(w.intN(w.brokers))
			assert.NoError(w, w.cluster.KillNode(node))
			testkit.Pause(length)
			assert.NoError(w, w.cluster.RestartNode(node))
		default:
			w.isLossy.Store(true)
			testkit.Pause(length)
			w.isLossy.Store(false)
		}
	}
}
