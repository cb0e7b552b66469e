package txnsession_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// cell is one test of the table: a scenario with a fault.
type cell struct {
	*testing.T
	b  *bench
	sc *scenario
	f  fault

	id, topic, group string
	net              *faultnet.Net
	nc               *netclient.Client
	injected         faulttable.Injected
	taker            *faultnet.Injection // see ownerBehind
	onRetry          atomic.Pointer[func(key int16)]

	s        *txnsession.Session // the one that is called
	owner    *txnsession.Session // the writer, where s is resumed
	w        *cellWriter
	prepared txnsession.PreparedTxn
	verdict  txnsession.Verdict // of the last Outcome

	identity  string // of the transaction that the cell is about
	pending   string // the record of the transaction that is open or unresolved
	offsets   bool   // it has the offsets of the group
	committed bool   // the transaction that the cell is about
	denied    bool   // an error has said that it never will be
	mustInit  bool   // before TV2: the epoch must be bumped before the next transaction
	says      claim  // for bench.verify
}

// firstOffset is what SendOffsets commits.
const firstOffset = 7

func newCell(t *testing.T, b *bench, sc *scenario, f fault) *cell {
	return &cell{T: t, b: b, sc: sc, f: f}
}

// do runs a test once the cell has its cluster, topic and client.
func (c *cell) do(test func(*testing.T, *cell)) {
	c.Helper()
	c.b.forCell(c.T, func(t *testing.T, b *bench) {
		name := kafkatest.UniqueID(t)
		c.T, c.b, c.net = t, b, b.network()
		c.id, c.topic, c.group = name+"-id", name, name+"-group"
		c.says = claim{cell: t.Name(), group: c.group, offset: -1}
		t.Cleanup(c.net.Close)
		c.nc = c.client()
		b.topic(t, c.topic)
		b.claim(c.topic, c.says)
		test(t, c)
	})
}

// client returns a client on the cell's network, as another process would have.
func (c *cell) client() *netclient.Client {
	c.Helper()
	nc, err := netclient.New(append([]kgo.Opt{
		kgo.SeedBrokers(c.b.seeds...), kgo.Dialer(c.net.Dial),
		kgo.RetryBackoffFn(fastBackoff), netclient.WithHooks(cellHook{c}),
		netclient.CoordinatorLanes(1), netclient.ProduceLanes(1),
	}, c.b.opts...)...)
	require.NoError(c, err)
	c.Cleanup(nc.Close)
	return nc
}

type cellHook struct{ c *cell }

func (h cellHook) OnRetry(r netclient.Retry) { h.c.retried(kmsg.Key(r.Key)) }

// retried is called for each request that will be sent again.
func (c *cell) retried(key kmsg.Key) {
	if fn := c.onRetry.Load(); fn != nil {
		(*fn)(int16(key))
	}
}

func (c *cell) run() {
	// A resumed session sends DescribeProducers only after DescribeTransactions.
	isQuery := c.sc.key == kmsg.DescribeTransactions || c.sc.key == kmsg.ListTransactions || c.sc.key == kmsg.DescribeProducers
	if c.b.real && isQuery {
		kafkatest.Needs(c.T, kafkatest.DescribeTransactions)
	}
	c.do(runScenario)
}

// want returns what the call must return. Before Kafka 3.0, no query can show a writer that it still owns the ID after
// its EndTxn was rejected. It reports the outcome that the marker shows, and stops.
func (c *cell) want() want {
	w := c.sc.want(c.f)
	switch {
	case !c.b.before30 || !c.stray() || w.state != isReady:
		return w
	case strings.Contains(c.sc.name, "commit"):
		return ok(dead)
	case endKind(c.f.code) == endFenced:
		return fails(dead, fatal|notCommitted)
	}
	return w
}

func runScenario(t *testing.T, c *cell) {
	ctx := tableContext(t)
	if c.sc.setup != nil {
		c.sc.setup(c, ctx)
	}
	c.mustInit = c.mustInit || c.sc.key == kmsg.EndTxn && c.f.left
	if c.f.down || c.f.redial {
		c.disconnect(ctx)
	}
	c.inject()
	before := c.sent()
	err := c.act(ctx)
	if c.sc.looks && !c.b.before30 && c.b.txnVersion < 2 && c.f.first == firstLost {
		// There is no second attempt to respond to.
		require.Zero(c, c.injected[1].Hits())
		c.injected[1].Remove()
		c.injected = c.injected[:1]
		c.f = fault{name: c.f.name, what: c.f.what[:1], left: true}
	}
	want := c.want()
	c.injected.RequireHits(ctx, c)
	c.check(err, want)
	if c.f.final() && !c.sc.repeats && c.f.code != faulttable.UnknownCode && !c.stray() {
		require.Equal(c, len(c.f.what), c.sent()-before, "%v is not retried", kerr.ErrorForCode(c.f.code))
	}
	if !c.f.late || c.sc.insist {
		c.lift()
	}
	s := c.proceed(ctx, err, want)
	c.after(ctx, s)
	c.followsTxnVersion()
	c.says.decided = true
	c.b.claim(c.topic, c.says)
}

// stray reports whether the session must not trust the rejection of an EndTxn: it may come
// from a former coordinator. The session queries the current one, which has the
// transaction open, and sends the EndTxn again.
func (c *cell) stray() bool {
	if c.sc.key != kmsg.EndTxn {
		return false
	}
	switch endKind(c.f.code) {
	case endNot, endFenced, endLost:
		return true
	case endAbortable:
		return strings.Contains(c.sc.name, "abort")
	}
	return false
}

// followsTxnVersion asserts that no request uses the protocol of another transaction version,
// which would make the transactional ID unusable.
func (c *cell) followsTxnVersion() {
	c.Helper()
	firstNew := map[int16]int16{int16(kmsg.Produce): 12, int16(kmsg.EndTxn): 5, int16(kmsg.TxnOffsetCommit): 5}
	for _, r := range c.net.Log() {
		if first, ok := firstNew[r.Key]; ok {
			require.Equal(c, c.b.txnVersion >= 2, r.Version >= first, "%s v%d", kmsg.NameForKey(r.Key), r.Version)
		}
	}
}

// inject puts the fault in place.
func (c *cell) inject() {
	for _, f := range c.f.what {
		if f.Key != faultnet.Any {
			f.Key, f.Match = int16(c.sc.key), c.sc.ours
		}
		f.Node = faultnet.Any
		if c.sc.insist && c.f.end != endNever || c.sc.spare && c.sc.want(c.f).state != isReady {
			f.Times = faultnet.Forever
		}
		c.injected = append(c.injected, c.net.Inject(f))
	}
	c.ownerBehind()
	if c.sc.behind != nil {
		c.sc.behind(c)
	}
}

// ownerBehind has the coordinator describe the ID as a code that fences implies: another session
// has it, or it is forgotten.
func (c *cell) ownerBehind() {
	code := c.f.code
	switch {
	case c.sc.key == kmsg.EndTxn || c.sc.key == kmsg.DescribeTransactions:
		return // its scenarios say themselves what the coordinator shows
	case c.sc.key == kmsg.Produce && code == kerr.InvalidProducerEpoch.Code:
		return // a partition may reject an epoch that nobody has taken over
	case code != kerr.ProducerFenced.Code && code != kerr.InvalidProducerEpoch.Code && code != kerr.InvalidProducerIDMapping.Code:
		return
	}
	skip := 0
	if c.sc.key == kmsg.InitProducerID {
		skip = 1 // the preceding query
	}
	if c.sc.name == "begin after an open end" {
		skip++ // after the broken connection, Begin checks for lost markers
	}
	c.taker = c.net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Skip: skip, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			for i := range r.(*kmsg.DescribeTransactionsResponse).TransactionStates {
				st := &r.(*kmsg.DescribeTransactionsResponse).TransactionStates[i]
				st.State = "Ongoing"
				st.ProducerID += 1000
				if code == kerr.InvalidProducerIDMapping.Code {
					st.ErrorCode = kerr.TransactionalIDNotFound.Code
				}
			}
		},
	})
}

// disconnect closes the connections. A client notices that only when it uses them, so it sends
// a request here: the call then needs a new connection.
func (c *cell) disconnect(ctx context.Context) {
	c.net.DownAll()
	ctx, cancel := context.WithCancel(ctx)
	fn := func(int16) { cancel() }
	c.onRetry.Store(&fn)
	_ = txnsession.QueryCoordinator(ctx, c.s)
	c.onRetry.Store(nil)
	cancel()
	if c.f.redial {
		c.net.UpAll()
	}
}

// lift removes the faults.
func (c *cell) lift() {
	c.injected.Remove()
	if c.taker != nil {
		c.taker.Remove()
	}
	c.net.UpAll()
}

// act makes the call that sends the request. If the fault is to last longer than the caller
// waits, the caller's context is canceled when the first request has failed or is held.
func (c *cell) act(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	switch {
	case c.f.end == endNever:
	case c.f.end == endAtHit || c.sc.insist && !c.f.down:
		c.injected.CancelAtHit(ctx, cancel)
	default:
		n := atomic.Int32{}
		returned := make(chan struct{})
		defer close(returned)
		fn := func(key int16) {
			if c.f.down || c.sc.anyRetry || key == int16(c.sc.key) && int(n.Add(1)) == max(1, len(c.f.what)) {
				cancel(faulttable.ErrOutOfTime)
				if c.sc.key == kmsg.AddPartitionsToTxn && key == int16(c.sc.key) {
					<-returned // the retry outlives the call, and could succeed before the call notices
				}
			}
		}
		c.onRetry.Store(&fn)
		defer c.onRetry.Store(nil)
	}
	return c.sc.call(c, ctx)
}

// sent counts the requests that the fault is aimed at.
func (c *cell) sent() int {
	n := 0
	for _, r := range c.net.Log() {
		if r.Key == int16(c.sc.key) && (c.sc.ours == nil || c.sc.ours(r)) {
			n++
		}
	}
	return n
}

// changes counts the requests that change something.
func (c *cell) changes() int {
	n := 0
	for _, key := range []kmsg.Key{
		kmsg.Produce, kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn,
		kmsg.TxnOffsetCommit, kmsg.EndTxn,
	} {
		n += c.net.Requests(int16(key))
	}
	return n
}

// check compares the error and the session's state with the table.
func (c *cell) check(err error, want want) {
	c.Helper()
	require.Equal(c, want.state, c.s.State(), "the state after %v", err)
	if want.verdict != 0 {
		require.Equal(c, want.verdict, c.verdict)
	}
	if !want.fails {
		require.NoError(c, err)
		return
	}
	require.Error(c, err)
	got := faulttable.FactsOf(err)
	require.Equal(c, want.flags.String(), got.String(), "%v", err)
	c.denied = c.denied || got&notCommitted != 0
	require.False(c, c.committed && c.denied, "it is committed, but: %v", err)
	for _, is := range want.is {
		require.ErrorIs(c, err, is)
	}
	if c.f.end != endNever {
		require.ErrorIs(c, err, faulttable.ErrOutOfTime)
	}
	if c.f.code != 0 && !want.other && !(c.sc.insist && c.f.end != endNever) {
		require.ErrorIs(c, err, faulttable.CodeError(c.f.code))
	}
	var e *txnsession.Error
	require.ErrorAs(c, err, &e)
	if want.inError == "" {
		require.Equal(c, want.state.String(), e.State.String(), "the state that the error reports")
	} else if want.inError != noSession {
		require.Equal(c, want.inError, e.State.String(), "the state that the error reports")
	}
	if got&neverSent != 0 {
		require.False(c, e.MaybeSent, "%v", err)
	} else if c.f.left && c.sc.writes && got&^unknown == 0 {
		require.True(c, e.MaybeSent, "a try without a response: %v", err)
	}
}

// flags are the predicates of a session's error.
type flags = faulttable.Facts

const (
	notCommitted = faulttable.NotCommitted
	unknown      = faulttable.Unknown
	abortable    = faulttable.Abortable
	fatal        = faulttable.Fatal
	fenced       = faulttable.Fenced
	neverSent    = faulttable.NeverSent
)

// want is what a cell expects of its call.
type want struct {
	fails   bool
	flags   flags
	state   txnsession.State
	inError string // the state that the error reports, if it is another session's
	verdict txnsession.Verdict
	is      []error
	other   bool // the error does not carry the code
}

func ok(state txnsession.State) want { return want{state: state} }

func fails(state txnsession.State, f flags, is ...error) want {
	return want{fails: true, state: state, flags: f, is: is}
}

// noSession is the inError of an error that reports no state.
const noSession = "none"
