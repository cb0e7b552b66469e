package repairsim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// process is a netclient of the application, on a network of its own.
type process struct {
	w       *world
	name    string
	started time.Time
	nc      *netclient.Client
	net     *faultnet.Net
	forLoop bool
	blind   bool        // DescribeTransactions gets no response while writing is set
	writing atomic.Bool // a session takes over its ID, produces or sends offsets

	ctx  context.Context // canceled when the process dies
	die  context.CancelFunc
	fuse atomic.Int64 // if positive, the process dies at that many requests from now

	slow    *faultnet.Injection
	cuts    []*faultnet.Injection
	muted   []*faultnet.Injection
	closing sync.Once
}

func (w *world) newProcess(forLoop bool) *process {
	p := &process{w: w, name: fmt.Sprint("process ", len(w.processes)), started: time.Now(), forLoop: forLoop}
	p.net = faultnet.New(faultnet.WithDialer(w.dial), faultnet.WithoutLog())
	p.ctx, p.die = context.WithCancel(w.Context())
	p.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore, Match: p.onRequest})
	if w.mutes {
		p.mute()
	}
	p.slowDown()
	for _, o := range w.outages {
		o.cutOff(p)
	}
	opts := []kgo.Opt{
		kgo.SeedBrokers(w.cluster.ListenAddrs()[:w.nodes]...), kgo.Dialer(p.net.Dial), kgo.DisableClientMetrics(),
		kgo.SASL(plain.Auth{User: "app", Pass: "p"}.AsMechanism()), kgo.WithLogger(p), netclient.WithHooks(p),
		kgo.ConnIdleTimeout(pick(w, 20*time.Second, longTimeout, longTimeout)),
	}
	if w.forced {
		opts = append(opts, netclient.RepairLostMarkers(true))
	}
	var err error
	p.nc, err = netclient.New(opts...)
	require.NoError(w, err)
	w.processes = append(w.processes, p)
	return p
}

// mute withholds the responses to some of the requests that only the repair needs.
func (p *process) mute() {
	keys := []kmsg.Key{kmsg.DescribeProducers, kmsg.WriteTxnMarkers}
	if !p.forLoop { // a consumer needs these
		keys = append(keys, kmsg.ListOffsets, kmsg.OffsetFetch)
	}
	for _, key := range keys {
		if !p.w.oneIn(3) {
			p.muted = append(p.muted, p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay}))
		}
	}
	// A session needs this request too: to learn an outcome, and after a timeout, a fence or a lost response.
	if p.blind = !p.forLoop && !p.w.cuts; p.blind {
		p.muted = append(p.muted, p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay,
			Match: func(faultnet.Request) bool { return p.writing.Load() },
		}))
	}
}

// slowDown adds the latency as the last fault, since only the first that matches a request applies.
func (p *process) slowDown() {
	if p.slow != nil {
		p.slow.Remove()
	}
	if p.w.latency > 0 {
		p.slow = p.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: p.w.latency})
	}
}

func (p *process) inject(f faultnet.Fault) *faultnet.Injection {
	defer p.slowDown()
	return p.net.Inject(f)
}

// onRequest reports whether a request is lost because the process is dead.
func (p *process) onRequest(r faultnet.Request) bool {
	if p.fuse.Add(-1) == 0 {
		p.w.logf("%s dies before %s", p.name, kmsg.NameForKey(r.Key))
		p.w.events.add(eventDeath, 1)
		p.w.history.addDeath(p)
		p.die()
		p.net.DownAll()
	}
	if p.isDead() {
		return true
	}
	if p.w.verbose {
		p.w.logf("    %s sends %s to node %d", p.name, kmsg.NameForKey(r.Key), r.Node)
	}
	if p.w.lossy {
		p.w.history.addRequest(p, r)
	}
	if r.Key == int16(kmsg.AddPartitionsToTxn) && p.w.version == 2 && p.w.seesProducers() && !p.w.hasLoss() { // so it is not a repair
		p.w.events.add(eventWide, 1)
	}
	if r.Key == int16(kmsg.WriteTxnMarkers) {
		p.sawRepair(errors.New("it has sent WriteTxnMarkers"))
	}
	return false
}

func (p *process) isDead() bool { return p.ctx.Err() != nil }

// kill ends the process without another request.
func (p *process) kill() {
	p.closing.Do(func() {
		p.w.history.addDeath(p)
		p.die()
		p.net.DownAll()
		p.nc.Close()
		p.net.Close()
		p.w.events.add(eventCheck, p.net.Requests(int16(kmsg.DescribeProducers)))
		for _, cut := range p.cuts {
			p.w.events.add(eventCut, cut.Hits())
		}
		for _, muted := range p.muted {
			p.w.events.add(eventMuted, muted.Hits())
		}
	})
}

func (p *process) sawRepair(err error) {
	p.w.events.add("repair or ErrLostMarker", 1)
	p.w.logf("%s: %v", p.name, err)
	p.w.history.addReport(p, err.Error())
	if p.w.seesProducers() && !p.w.hasLoss() {
		p.w.Errorf("%s has READ, and suspects a lost marker: %v", p.name, err)
	}
}

func (p *process) observe(err error) {
	if txnsession.IsOutcomeUnknown(err) {
		p.w.history.addReport(p, err.Error())
	}
	if errors.Is(err, txnsession.ErrLostMarker) {
		p.sawRepair(err)
	}
}

func (p *process) OnRetry(r netclient.Retry) {
	p.observe(r.Err)
	if isSignOfOutage(r.Err) {
		p.w.history.addSign(p, r.Key)
	}
}

func isSignOfOutage(err error) bool {
	code, isCode := errors.AsType[*kerr.Error](err)
	if !isCode {
		return !errors.Is(err, txnsession.ErrLostMarker)
	}
	return slices.Contains([]*kerr.Error{kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.CoordinatorNotAvailable}, code)
}

func (p *process) OnRelayFailure(f outbox.Failure) { p.observe(f.Err) }
func (p *process) OnLoopFailure(f txnloop.Failure) { p.observe(f.Err) }

func (*process) Level() kgo.LogLevel { return kgo.LogLevelInfo }

func (p *process) Log(level kgo.LogLevel, text string, fields ...any) {
	isRoutine := p.w.lossy && (strings.HasPrefix(text, "unable to") || strings.HasPrefix(text, "still waiting")) // in an outage
	if (level <= kgo.LogLevelWarn && !isRoutine || strings.Contains(text, "marker")) && !p.isDead() {
		p.w.logf("    %s logs %s %v", p.name, text, fields)
		p.w.history.addReport(p, fmt.Sprint(text, fields))
	}
}
