package txnsession_test

import (
	"context"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/txnsession"
)

// scenario is a situation in which a session sends a request: what comes before, which call
// sends it, and what the call must return with each fault.
type scenario struct {
	name       string
	key        kmsg.Key
	txnVersion []int16 // nil: both

	ours  func(faultnet.Request) bool // the requests of the key that the faults are for; nil: all
	setup func(c *cell, ctx context.Context)
	call  func(c *cell, ctx context.Context) error

	ok       want                         // the session retries until it succeeds
	rejected func(f fault) want           // the response ends the call
	cut      func(f fault) want           // the caller's context was canceled; nil: it does not bound the request
	skip     func(f fault) bool           // faults that cannot happen here
	behind   func(*cell)                  // injects faults for the requests that the fault does not match
	proceed  func(*cell, context.Context) // called after the checks

	writes    bool // the request changes something
	blocks    bool // Commit is rejected after a call whose context was canceled
	seconds   bool // there are faults with a code after a first request without a response
	brief     bool // another scenario has all codes that are retried
	insist    bool // kgo itself repeats the request
	spare     bool // the call also sends the request in the background, and ignores that result
	noRefresh bool // the session does not look for a new leader or coordinator
	anyRetry  bool // OnRetry names another key
	repeats   bool // the session may send the request more than once
	looks     bool // before TV2 it looks up the outcome before it sends the request again
}

// want returns what the call must return with a fault.
func (sc *scenario) want(f fault) want {
	switch {
	case f.end != endNever:
		return sc.cut(f)
	case f.final(), sc.noRefresh && f.row != nil && f.row.Class == transport.ClassRefresh:
		return sc.rejected(f)
	}
	return sc.ok
}

func (sc *scenario) under(txnVersion int16) bool {
	for _, r := range sc.txnVersion {
		if r != txnVersion {
			return false
		}
	}
	return true
}

var (
	onlyTV0 = []int16{0}
	onlyTV2 = []int16{2}
)

func (c *cell) session(id string) *txnsession.Session {
	c.Helper()
	s, err := txnsession.New(c.nc, id)
	require.NoError(c, err)
	return s
}

// fresh: the session is not initialized, and its ID has an open transaction of an earlier
// session.
func fresh(c *cell, ctx context.Context) {
	former := c.session(c.id)
	require.NoError(c, former.Initialize(ctx))
	require.NoError(c, former.Begin(ctx))
	require.NoError(c, c.writer(former).write(ctx, "of the former owner"))
	// A new client, which knows nothing of the cluster yet.
	c.nc = c.client()
	c.s = c.session(c.id)
}

func ready(c *cell, ctx context.Context) {
	c.s = c.session(c.id)
	require.NoError(c, c.s.Initialize(ctx))
}

func begun(c *cell, ctx context.Context) {
	ready(c, ctx)
	require.NoError(c, c.s.Begin(ctx))
	c.identity = identityOf(c.s)
	c.w = c.writer(c.s)
}

// open: a transaction with one record that is acknowledged.
func open(c *cell, ctx context.Context) {
	begun(c, ctx)
	require.NoError(c, c.w.write(ctx, "first"))
	c.pending = "first"
}

// again: ready once more, after a transaction.
func again(c *cell, ctx context.Context) {
	open(c, ctx)
	require.NoError(c, c.commit(ctx, c.s))
}

// failed: the transaction can only be aborted.
func failed(c *cell, ctx context.Context) {
	open(c, ctx)
	txn, err := c.s.Enlist(c.w, txnsession.PhaseSend)
	require.NoError(c, err)
	txn.Fail(kerr.MessageTooLarge)
	require.Equal(c, txnsession.StateAbortableError, c.s.State())
	c.mustInit = true
}

// holding: a transaction whose record is not sent yet.
func holding(c *cell, ctx context.Context) {
	begun(c, ctx)
	require.NoError(c, c.w.hold(ctx, "first"))
	c.pending = "first"
}

// preparedHere: the session that has prepared the transaction will commit or abort it.
func preparedHere(c *cell, ctx context.Context) {
	open(c, ctx)
	p, err := c.s.Prepare(ctx)
	require.NoError(c, err)
	c.mustInit = true // another process's EndTxn may still be in flight
	c.prepared, err = txnsession.ParsePreparedTxn(p.String())
	require.NoError(c, err)
}

// resumed: another process will commit or abort the prepared transaction.
func resumed(c *cell, ctx context.Context) {
	preparedHere(c, ctx)
	c.owner = c.s
	var err error
	c.s, err = txnsession.ResumePrepared(c.client(), c.prepared, c.resumeOpts()...)
	require.NoError(c, err)
}

// resumeOpts returns the options without which the cluster allows no resumed commit.
func (c *cell) resumeOpts() []txnsession.Opt {
	if c.b.before30 {
		return []txnsession.Opt{txnsession.AllowResumeOldRules()}
	}
	return nil
}

// unresolved: the commit was applied, and its response is lost.
func unresolved(c *cell, ctx context.Context) {
	open(c, ctx)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	fn := func(key int16) {
		if key == int16(kmsg.EndTxn) {
			cancel(faulttable.ErrOutOfTime)
		}
	}
	c.onRetry.Store(&fn)
	defer c.onRetry.Store(nil)
	lost := c.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter})
	err := c.s.Commit(ctx)
	require.True(c, txnsession.IsOutcomeUnknown(err), "%v", err)
	require.Equal(c, 1, lost.Hits())
}

// forgotten: as unresolved, and the coordinator does not know the transaction anymore.
func forgotten(c *cell, ctx context.Context) {
	unresolved(c, ctx)
	c.net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever,
		Action: faultnet.Answer, Code: kerr.TransactionalIDNotFound.Code,
	})
}

// ambiguous: ready, but a copy of the last EndTxn may be in flight.
func ambiguous(c *cell, ctx context.Context) {
	open(c, ctx)
	lost := c.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter})
	require.NoError(c, c.commit(ctx, c.s))
	require.Equal(c, 1, lost.Hits())
}

// lookedUp: the client does not know the coordinator anymore.
func lookedUp(c *cell, ctx context.Context) {
	open(c, ctx)
	door.Of(c.nc).Forget(transport.TxnCoordinator(c.id), c.b.node)
}

// moved: the coordinator will return NOT_COORDINATOR.
func moved(c *cell, ctx context.Context) {
	open(c, ctx)
	c.net.Inject(faultnet.Fault{
		Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.NotCoordinator.Code,
	})
}

func callInitialize(c *cell, ctx context.Context) error {
	err := c.s.Initialize(ctx)
	c.mustInit = c.mustInit && err != nil
	return err
}

func callBegin(c *cell, ctx context.Context) error  { return c.s.Begin(ctx) }
func callCommit(c *cell, ctx context.Context) error { return c.commit(ctx, c.s) }
func callAbort(c *cell, ctx context.Context) error  { return c.abort(ctx, c.s) }

func callPrepare(c *cell, ctx context.Context) error {
	_, err := c.s.Prepare(ctx)
	return err
}

func callAddPartitions(c *cell, ctx context.Context) error {
	return c.s.AddPartitions(ctx, map[string][]int32{c.topic: {1}})
}

func callHold(c *cell, ctx context.Context) error {
	err := c.w.hold(ctx, "first")
	if err == nil {
		c.pending = "first"
	}
	return err
}

func callSendOffsets(c *cell, ctx context.Context) error {
	err := c.s.SendOffsets(ctx, c.someOffsets(), txnsession.Unfenced(c.group))
	c.offsets = c.offsets || err == nil
	return err
}

func callOutcome(c *cell, ctx context.Context) error {
	out, err := c.s.Outcome(ctx)
	c.verdict = out.Verdict
	return err
}

// callNext is the first work of the next transaction, which waits for the
// markers of the last.
func callNext(c *cell, ctx context.Context) error {
	txnsession.WatchMarkers(c.s) // on a busy machine, the commit may be long ago
	if err := c.s.Begin(ctx); err != nil {
		return err
	}
	c.pending = "second"
	return c.w.write(ctx, "second")
}

func callCommitter(c *cell, ctx context.Context) error {
	committer, err := txnsession.NewCommitter(c.client(), txnsession.SessionOpts(c.resumeOpts()...))
	require.NoError(c, err)
	r := committer.Commit(ctx, []txnsession.PreparedTxn{c.prepared})[0]
	status := txnsession.WasCommitted
	switch {
	case r.Err == nil:
		c.ended(true)
	case txnsession.IsOutcomeUnknown(r.Err):
		status = txnsession.OutcomeUnknown
	case txnsession.NeverSent(r.Err):
		status = txnsession.NotTried
	case txnsession.IsNotCommitted(r.Err):
		status = txnsession.WasAborted
	}
	require.Equal(c, status.String(), r.Status.String(), "%v", r.Err)
	return r.Err
}

func callLeftovers(c *cell, ctx context.Context) error {
	committer, err := txnsession.NewCommitter(c.nc)
	require.NoError(c, err)
	left, err := committer.Leftovers(ctx, c.id)
	if err == nil {
		require.Len(c, left, 1)
		require.Equal(c, c.s.ProducerID(), left[0].ProducerID)
	}
	return err
}

// ofConnection reports whether r is an ApiVersions with which kgo begins a connection, and
// ofSession whether a session has sent it.
func ofConnection(r faultnet.Request) bool { return r.CorrelationID == 0 }
func ofSession(r faultnet.Request) bool    { return r.CorrelationID != 0 }

// forTopic reports whether r is a Metadata request of a session, not of kgo itself.
func forTopic(r faultnet.Request) bool {
	req, err := r.Decode()
	if err != nil {
		return false
	}
	m, ok := req.(*kmsg.MetadataRequest)
	return ok && len(m.Topics) == 1
}
