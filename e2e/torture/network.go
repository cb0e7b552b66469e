package torture

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// The request keys and actions that network faults are chosen from.
var (
	faultKeys = []kmsg.Key{
		kmsg.EndTxn, kmsg.EndTxn, kmsg.EndTxn, kmsg.Produce, kmsg.Produce, kmsg.InitProducerID, kmsg.TxnOffsetCommit,
		kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.DescribeTransactions, kmsg.FindCoordinator, kmsg.Metadata, kmsg.ApiVersions,
	}
	faultActions = []faultnet.Action{
		faultnet.Refuse, faultnet.CutBefore, faultnet.CutAfter, faultnet.CutLate, faultnet.Delay, faultnet.DelayRequest, faultnet.Duplicate,
	}
)

// network injects one fault after another, and returns when the context is done.
func (r *run) network(until context.Context) error {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 1<<32))
	tick := time.NewTicker(r.cfg.FaultEvery)
	defer tick.Stop()
	var injected []*faultnet.Injection
	tally := func() {
		r.count(func(p *Report) {
			p.Registrations += r.net.Requests(int16(kmsg.AddPartitionsToTxn))
			for _, inj := range injected {
				p.Faults += inj.Hits()
			}
		})
	}
	defer func() {
		tally()
		r.net.Reset()
	}()
	for {
		select {
		case <-until.Done():
			return nil
		case <-tick.C:
		}
		const most = 100
		if len(injected) == most {
			tally()
			injected = injected[:0]
			r.net.Reset() // or the log would grow forever
		}
		key, action := faultKeys[rng.IntN(len(faultKeys))], faultActions[rng.IntN(len(faultActions))]
		if key == kmsg.InitProducerID && (action == faultnet.Duplicate || action == faultnet.CutLate) {
			continue // a second copy takes over the ID, like another owner
		}
		injected = append(injected, r.net.Inject(faultnet.Fault{
			Key: int16(key), Node: faultnet.Any, Action: action,
			Delay: time.Duration(1+rng.IntN(1000)) * time.Millisecond,
			Skip:  rng.IntN(3),
		}))
	}
}
