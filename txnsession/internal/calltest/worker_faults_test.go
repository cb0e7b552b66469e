package calltest_test

import (
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// transactionFaults fail a transaction or hide its outcome, but leave the consumer its locks.
var transactionFaults = [...]faultnet.Fault{
	{Key: int16(kmsg.EndTxn), Action: faultnet.CutBefore},
	{Key: int16(kmsg.EndTxn), Action: faultnet.CutAfter},
	{Key: int16(kmsg.Produce), Action: faultnet.CutAfter},
	{Key: int16(kmsg.Produce), Action: faultnet.Answer, Code: kerr.UnknownServerError.Code},
}

// workerNetwork has a switch for each of transactionFaults.
type workerNetwork [len(transactionFaults)]atomic.Bool

// install must precede the latency, because only the first fault that matches a request applies.
func (n *workerNetwork) install(p *process) {
	for i, f := range transactionFaults {
		f.Node, f.Times = faultnet.Any, faultnet.Forever
		f.Match = func(faultnet.Request) bool { return n[i].Load() }
		p.net.Inject(f)
	}
}

func (w *worker) maySuffer() bool { return w.hasFaults && !w.isCareful }

// suffers reports whether the worker now makes the named mistake, or meets the named fault.
func (w *worker) suffers(habit string, oneIn int) bool { return w.maySuffer() && w.errs(habit, oneIn) }

// mayDisrupt may start a fault, which is shorter or longer than the locks and Do's wait for a commit.
func (w *worker) mayDisrupt() {
	length := pick(w.dice, 200*time.Millisecond, 14*time.Second, 20*time.Second)
	var heal func()
	switch {
	case w.suffers("a fault in the transaction's requests", 3):
		isOn := &w.network[w.intN(len(w.network))]
		isOn.Store(true)
		heal = func() { isOn.Store(false) }
	case w.suffers("the brokers are down", 16):
		w.disruptFor(length + lockDuration)
		w.net.DownAll()
		heal = w.net.UpAll
	case w.suffers("the brokers do not respond", 16):
		w.disruptFor(length + lockDuration)
		w.net.BlackholeAll()
		heal = w.net.HealAll
	default:
		return
	}
	w.background.Go(func() {
		testkit.Pause(length)
		w.checkPoolRuns(w.pool)
		w.checkConsumerErr(nil)
		heal()
	})
}

// disruptFor notes that the member may lose locks from now on.
func (m *member) disruptFor(d time.Duration) {
	m.disruptions = append(m.disruptions, period{time.Now(), time.Now().Add(d)})
}
