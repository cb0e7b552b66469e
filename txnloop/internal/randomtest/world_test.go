package randomtest_test

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// patience is how long the test waits for anything, on the bubble's clock.
const patience = 5 * time.Minute

// world is the run of one scenario.
type world struct {
	*scenario

	t       *testing.T
	began   time.Time
	cluster *txntest.Cluster
	dial    faultnet.DialFunc
	client  *kgo.Client // writes the input, and reads the output as a plain consumer

	processes []*process  // all that were started
	slots     [3]*process // those that should be running
	viewer    *viewer     // nil if the scenario has no view
	undoing   sync.WaitGroup

	mu        sync.Mutex
	inputs    []*input
	calls     []*call
	callsByTx map[*txnloop.Tx]*call
	kept      []func() // use the Tx of a call after its end
	dead      map[*process]bool
	// mayHaveLostFetch is set once a fault may have kept the response to a ShareFetch from its process.
	mayHaveLostFetch bool

	logMu sync.Mutex
	lines []string
}

func newWorld(t *testing.T, s *scenario) *world {
	w := &world{scenario: s, t: t, began: time.Now(), callsByTx: make(map[*txnloop.Tx]*call), dead: make(map[*process]bool)}
	t.Cleanup(w.printLog)
	timing := make(map[string]string)
	for _, kind := range []string{"group.consumer", "group.share"} {
		timing[kind+".heartbeat.interval.ms"], timing[kind+".session.timeout.ms"] = "1000", fmt.Sprint(sessionTimeout.Milliseconds())
	}
	opts := []txntest.Opt{
		txntest.InMemory(), txntest.NumBrokers(s.brokers), txntest.TransactionVersion(s.transactionVersion),
		txntest.KfakeOpts(kfake.BrokerConfigs(timing)),
		txntest.SeedTopics(s.partitions, append([]string{outputTopic}, s.topics...)...), txntest.SeedTopics(1, letterTopic, bulkTopic),
	}
	if s.kind.share && !s.kind.claims {
		opts = append(opts, txntest.KIP1289(txntest.LocksHeld))
	}
	w.cluster = txntest.NewCluster(t, opts...)
	var err error
	w.client, err = kgo.NewClient(append(w.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.MetadataMinAge(100*time.Millisecond), kgo.DisableClientMetrics(),
		kgo.FetchMaxWait(500*time.Millisecond), // its first fetch may lack some partitions, and must end before they get output
		kgo.AlwaysRetryEOF())...)               // a fault may cut its handshake, which kgo takes for missing TLS
	require.NoError(t, err)
	t.Cleanup(w.client.Close)
	w.dial = w.client.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
	if s.kind.share {
		w.setUpShareGroup()
	}
	if s.table != nil {
		if w.createChangelog(); s.table.hasView {
			w.startViewer()
		}
	}
	t.Cleanup(w.shutDown)
	return w
}

func (w *world) setUpShareGroup() {
	nc, err := w.cluster.NewClient()
	require.NoError(w.t, err)
	defer nc.Close()
	limit := fmt.Sprint(cmp.Or(w.deliveryLimit, 25))
	if w.lowDeliveryLimit {
		limit = "2"
	}
	require.NoError(w.t, shareconsumer.SetGroupConfig(w.t.Context(), nc, group, map[string]string{"share.delivery.count.limit": limit}))
}

// disturb feeds the loops and causes faults. It returns when the last fault is undone.
func (w *world) disturb() {
	w.feed(1 + w.rand.IntN(15))
	for slot := range pick(w.scenario, 1, 1, 2) {
		w.start(slot)
	}
	for range 2 + w.rand.IntN(5) {
		wait.Sleep(w.t.Context(), w.upTo(time.Second))
		w.feed(1 + w.rand.IntN(12))
		if len(w.faults) > 0 {
			// Most faults matter only while a call or a transaction is in progress.
			wait.Sleep(w.t.Context(), w.upTo(pick(w.scenario, time.Millisecond+5*w.roundTrip, 300*time.Millisecond)))
			if w.cause(pick(w.scenario, w.faults...)); w.table != nil {
				w.cause(pick(w.table, w.table.faults...))
			}
		}
	}
	w.undoing.Wait()
	w.logf("the faults have ended")
}

func (w *world) cause(f fault) {
	w.seen.add(nameOf(f))
	f(w)
}

// finish waits until a consumer has seen a result or a dead letter of each record, and the view has caught up.
func (w *world) finish() {
	w.client.AddConsumeTopics(outputTopic, letterTopic)
	finished := make(map[int]bool)
	for deadline := time.Now().Add(patience); len(finished) < len(w.inputs); {
		if w.t.Failed() {
			w.t.FailNow()
		}
		// A member dead-letters a record only after another has succeeded there. At a fixed interval, each new
		// record could arrive during its retry, and go to another member.
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Second+w.upTo(2*time.Second))
		for ctx.Err() == nil && len(finished) < len(w.inputs) {
			for _, r := range w.client.PollFetches(ctx).Records() {
				finished[w.inputIDOf(r)] = true
			}
		}
		cancel()
		waiting := slices.DeleteFunc(slices.Clone(w.inputs), func(in *input) bool { return finished[in.id] })
		if len(waiting) > 0 && time.Now().After(deadline) {
			for _, p := range w.processes {
				p.logf("%+v", p.loop.Status())
			}
			require.FailNow(w.t, "records are lost, or the loop has stalled", "%v without faults, and still waiting: %v", patience, waiting)
		}
		if slices.ContainsFunc(waiting, func(in *input) bool { return in.isBad }) {
			w.feedEachPartition()
		}
	}
	if w.viewer != nil {
		w.viewer.finish()
	}
}

// shutDown stops all processes. It may be called again.
func (w *world) shutDown() {
	processes := w.processes
	w.processes = nil
	for _, p := range processes {
		p.stop()
	}
	w.undoing.Wait()
	for _, p := range processes {
		p.awaitExit()
	}
	for _, p := range processes {
		var hangsUntil time.Time
		w.update(func() { hangsUntil = p.hangsUntil })
		wait.Sleep(context.Background(), time.Until(hangsUntil)) // Run leaves a stuck call behind
		w.closeNet(p.net, p.name)
	}
}

func (w *world) transactionalIDs() []string {
	listed, _ := kadm.NewClient(w.client).ListTransactions(w.t.Context(), nil, nil) // a fault may hit it
	ids := listed.TransactionalIDs()
	for _, id := range ids {
		if !strings.HasPrefix(id, w.idPrefix+group+"/") {
			w.errorf("the transactional ID %q lacks the prefix %q or the group", id, w.idPrefix)
		}
	}
	return ids
}

// after undoes a fault later.
func (w *world) after(d time.Duration, undo func()) {
	w.undoing.Go(func() {
		wait.Sleep(context.Background(), d)
		undo()
	})
}

func (w *world) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

func (w *world) logf(format string, args ...any) {
	w.logMu.Lock()
	defer w.logMu.Unlock()
	w.lines = append(w.lines, fmt.Sprintf("%8.3f ", time.Since(w.began).Seconds())+fmt.Sprintf(format, args...))
}

// errorf fails the test, and puts the reason in its place in the log.
func (w *world) errorf(format string, args ...any) {
	w.logf("FAILURE: "+format, args...)
	w.t.Errorf(format, args...)
}

func (w *world) printLog() {
	const maxLines = 500
	w.logMu.Lock()
	defer w.logMu.Unlock()
	lines := w.lines
	if !testkit.IsRepeated() {
		if !w.t.Failed() {
			return
		}
		lines = lines[:min(len(lines), maxLines)]
	}
	w.t.Logf("%s\n%s", strings.Join(w.description, ", "), strings.Join(lines, "\n"))
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
