package shareconsumer_test

import (
	"context"
	"strings"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	addKey   = kmsg.Key(wire.AddShareAcksToTxnKey)   // AddShareAcksToTxn
	stageKey = kmsg.Key(wire.TxnShareAcknowledgeKey) // TxnShareAcknowledge
)

// txnScenarios are those of transactional acknowledgements. An application that
// consumes by other means calls the session, and the coordinator is told first.
var txnScenarios = []*scenario{
	{name: "add", key: addKey, levels: []level{whole}, retried: true,
		setup: begun, call: callAdd},
	{name: "add more", key: addKey, levels: []level{whole}, later: true,
		setup: addedBefore, call: callAdd},
	{name: "acknowledge", key: stageKey, levels: []level{whole, ofPartition}, retried: true,
		setup: begun, call: callStage},
	{name: "acknowledge more", key: stageKey, levels: []level{whole}, later: true,
		setup: stagedBefore, call: callStage},
	{name: "add and acknowledge", key: stageKey, levels: []level{whole, ofPartition}, retried: true,
		setup: begun, call: callAdd},
}

func init() {
	for _, sc := range txnScenarios {
		sc.txn, sc.cuts, sc.want, sc.resume = true, true, stageWant, resumeTxn
	}
}

// begun: two records are held, and what was made of them is in an open transaction.
func begun(c *cell, ctx context.Context) {
	polled(c, ctx)
	c.s = c.owner()
	c.begin(ctx)
	c.transform(c.under)
}

// owner returns an initialized session with the cell's transactional ID.
func (c *cell) owner() *txnsession.Session {
	c.Helper()
	s := c.session("id-" + c.group)
	p, err := producer.New(s, kgo.DefaultProduceTopic(outTopic))
	require.NoError(c, err)
	c.p = p
	return s
}

func (c *cell) begin(ctx context.Context) {
	c.Helper()
	require.NoError(c, c.s.Begin(ctx))
	c.written = nil
}

// transform writes what comes of records.
func (c *cell) transform(recs []*shareconsumer.Record) {
	for _, r := range recs {
		c.p.Produce(context.Background(), &kgo.Record{Key: []byte(c.Topic), Value: r.Value}, nil)
		c.written = append(c.written, string(r.Value))
	}
}

// addedBefore and stagedBefore: one of the records is in the transaction.
func addedBefore(c *cell, ctx context.Context) {
	begun(c, ctx)
	require.NoError(c, c.s.AddShareAcks(ctx, c.c.GroupMetadata(), rangesOf(c.under[:1])))
	c.held, c.under = c.under[:1], c.under[1:]
}

func stagedBefore(c *cell, ctx context.Context) {
	begun(c, ctx)
	require.NoError(c, c.c.AcknowledgeTransactionally(ctx, c.s, shareconsumer.Accept(c.under[:1]...)...))
	c.held, c.under = c.under[:1], c.under[1:]
}

func rangesOf(recs []*shareconsumer.Record) []txnsession.ShareAck {
	acks := make([]txnsession.ShareAck, len(recs))
	for i, r := range recs {
		acks[i] = txnsession.ShareAck{TopicID: r.TopicID, Partition: r.Partition, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept}
	}
	return acks
}

func callAdd(c *cell, ctx context.Context) error {
	return c.s.AddShareAcks(ctx, c.c.GroupMetadata(), rangesOf(c.under))
}

func callStage(c *cell, ctx context.Context) error {
	return c.c.AcknowledgeTransactionally(ctx, c.s, shareconsumer.Accept(c.under...)...)
}

// stageWant: an error that is not retried makes the transaction abortable. So does a fencing
// code, since no other session has the ID. A canceled call leaves the transaction open.
func stageWant(f fault) want {
	w := want{state: txnsession.StateInTransaction, maybeSent: f.row == nil || f.row.MaybeApplied || f.lost > 0}
	switch class := f.class(); {
	case f.cut:
		w.fails = true
	case f.row == nil, class.Retries():
	case class == transport.ClassFatal && f.row.Code != kerr.InvalidProducerIDMapping.Code:
		w.fails, w.facts, w.state = true, fatal|notCommitted, txnsession.StateFatalError
	default:
		w.fails, w.facts, w.state = true, abortable|notCommitted, txnsession.StateAbortableError
	}
	return w
}

// checkTxn compares what the call returned, and the state it left, with the table.
func (c *cell) checkTxn(err error) {
	c.Helper()
	require.Equal(c, c.want.state, c.s.State(), "the state after %v", err)
	if !c.want.fails {
		require.NoError(c, err)
		return
	}
	require.Error(c, err)
	require.Equal(c, c.want.facts.String(), faulttable.FactsOf(err).String(), "%v", err)
	if c.f.cut {
		require.ErrorIs(c, err, faulttable.ErrOutOfTime)
	} else {
		require.ErrorIs(c, err, faulttable.CodeError(c.f.code))
	}
	var e *txnsession.Error
	require.ErrorAs(c, err, &e)
	require.Equal(c, c.want.state, e.State, "the state that the error tells")
	if c.want.maybeSent || !c.f.cut { // the context may be canceled before the response arrives
		require.Equal(c, c.want.maybeSent, e.MaybeSent, "a try without a response: %v", err)
	}
}

// resumeTxn makes the calls that the resulting state allows until the records' output is
// committed exactly once. It asserts that they succeed and that other calls are rejected.
func resumeTxn(c *cell, ctx context.Context, err error) {
	all := append(append([]*shareconsumer.Record(nil), c.held...), c.under...)
	switch c.s.State() {
	case txnsession.StateInTransaction:
		if err != nil {
			c.rejects(ctx, "Begin", "Commit", "Prepare")
			c.injected.Remove()
			require.NoError(c, c.sc.call(c, ctx), "the same call again")
		} else {
			c.rejects(ctx, "Begin", "Prepare")
		}
	case txnsession.StateAbortableError:
		c.rejects(ctx, "Begin", "Commit", "Prepare")
		require.NoError(c, c.s.Abort(ctx))
		c.again(ctx, all)
	case txnsession.StateFatalError:
		c.rejects(ctx, "Begin", "Commit", "Abort", "Prepare")
		require.NoError(c, c.s.Close(ctx))
		c.s = c.owner()
		c.again(ctx, all)
	default:
		require.Fail(c, "no way on", "%s", c.s.State())
	}
	c.commit(ctx, all)

	// The next transaction, in the middle of which late copies arrive.
	c.write(ctx, 1)
	next := c.take(ctx, c.c, c.upTo(int64(c.sent-1), int64(c.sent)))
	c.begin(ctx)
	c.transform(next)
	c.releaseLate(ctx)
	require.NoError(c, c.c.AcknowledgeTransactionally(ctx, c.s, shareconsumer.Accept(next...)...))
	c.commit(ctx, next)
	require.NoError(c, c.s.Close(ctx))
	c.shared.claim(c.Topic, c.says)
}

// again does the work of an aborted transaction once more, with the records as
// they come back: from the next Poll, where the consumer had acknowledged them.
func (c *cell) again(ctx context.Context, all []*shareconsumer.Record) {
	c.Helper()
	c.begin(ctx)
	if !strings.HasPrefix(c.sc.name, "add") {
		all = c.take(ctx, c.c, c.upTo(all[0].Offset, all[len(all)-1].Offset+1))
		require.EqualValues(c, 1, all[0].DeliveryCount(), "they were not redelivered")
	}
	c.transform(all)
	c.held, c.under = nil, all
	require.NoError(c, c.sc.call(c, ctx))
}

func (c *cell) commit(ctx context.Context, recs []*shareconsumer.Record) {
	c.Helper()
	require.NoError(c, c.s.Commit(ctx))
	c.says.values = append(c.says.values, c.written...)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range recs {
		c.done[r.Offset] = true
	}
}

// rejects asserts that calls are rejected and send nothing.
func (c *cell) rejects(ctx context.Context, calls ...string) {
	c.Helper()
	for _, name := range calls {
		before := c.Requests(kmsg.EndTxn)
		var err error
		switch name {
		case "Begin":
			err = c.s.Begin(ctx)
		case "Commit":
			err = c.s.Commit(ctx)
		case "Abort":
			err = c.s.Abort(ctx)
		case "Prepare":
			_, err = c.s.Prepare(ctx)
		}
		require.ErrorIs(c, err, txnsession.ErrState, name)
		require.True(c, txnsession.NeverSent(err), "%s: %v", name, err)
		require.Equal(c, before, c.Requests(kmsg.EndTxn), "%s sent something", name)
	}
}

// facts are the predicates of a session's error.
type facts = faulttable.Facts

const (
	notCommitted = faulttable.NotCommitted
	unknown      = faulttable.Unknown
	abortable    = faulttable.Abortable
	fatal        = faulttable.Fatal
	fenced       = faulttable.Fenced
	neverSent    = faulttable.NeverSent
)
