package shareconsumer_test

import (
	"context"
	"errors"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// scenario is a way in which a request comes to be sent: how to get there, which
// call carries it, and what the table says of it.
type scenario struct {
	name   string
	key    kmsg.Key
	ours   func(faultnet.Request) bool // which requests of the key are meant
	levels []level                     // where its response has a code

	setup  func(c *cell, ctx context.Context)
	call   func(c *cell, ctx context.Context) error
	want   func(f fault) want
	resume func(c *cell, ctx context.Context, err error)
	skip   func(f fault) bool // faults that say nothing here

	cuts    bool // the caller's context bounds the call
	retried bool // the request is retried until it gets a response
	keeps   bool // the request acknowledges nothing
	opens   bool // the request begins a share session
	joins   bool // the request joins the group
	txn     bool // needs KIP-1289
	later   bool // others of the key went before
}

// want is what a fault leads to.
type want struct {
	poll  error // of Poll
	batch error // of a partition, with Poll
	call  error // of the call itself

	acks   error // the result of the marks; nil: taken
	effect effect
	to     next    // who gets what was not taken
	lost   session // what became of the share session
	joins  bool    // the member rejoins the group

	// Of a transaction.
	fails     bool
	facts     facts
	state     txnsession.State
	maybeSent bool
}

// next is who gets the records whose acknowledgement failed.
type next uint8

const (
	toAnybody next = iota
	toSelf         // the locks are known to be gone
	toOthers       // they are held until Close, or the end of the locks
)

type session uint8

const (
	sessionIntact session = iota
	sessionLost
	sessionEither
)

// errAny is an error of the network, whichever.
var errAny = errors.New("any")

// decoded adapts a predicate on a decoded request.
func decoded[R kmsg.Request](is func(R) bool) func(faultnet.Request) bool {
	return func(r faultnet.Request) bool {
		req, err := r.Decode()
		if err != nil {
			return false
		}
		of, ok := req.(R)
		return ok && is(of)
	}
}

func beatOf(is func(epoch int32) bool) func(faultnet.Request) bool {
	return decoded(func(r *kmsg.ShareGroupHeartbeatRequest) bool { return is(r.MemberEpoch) })
}

var (
	opening = decoded(func(r *kmsg.ShareFetchRequest) bool { return r.ShareSessionEpoch == 0 })
	carries = decoded(func(r *kmsg.ShareFetchRequest) bool {
		for _, rt := range r.Topics {
			for _, rp := range rt.Partitions {
				if len(rp.AcknowledgementBatches) > 0 {
					return true
				}
			}
		}
		return false
	})
	acknowledges = decoded(func(r *kmsg.ShareAcknowledgeRequest) bool { return len(r.Topics) > 0 && !r.IsRenewAck })
	renews       = decoded(func(r *kmsg.ShareAcknowledgeRequest) bool { return r.IsRenewAck })
	ends         = decoded(func(r *kmsg.ShareAcknowledgeRequest) bool { return r.ShareSessionEpoch == -1 })
)

// plainScenarios are those of the requests that brokers have.
var plainScenarios = []*scenario{
	{name: "join", key: kmsg.ShareGroupHeartbeat, ours: beatOf(func(e int32) bool { return e == 0 }), levels: []level{whole},
		call: callPoll, want: joinWant, resume: resumePlain, joins: true, opens: true},
	{name: "keep", key: kmsg.ShareGroupHeartbeat, ours: beatOf(func(e int32) bool { return e > 0 }), levels: []level{whole},
		setup: holding, call: callBeat, want: keepWant, resume: resumePlain, retried: true, later: true},
	{name: "leave", key: kmsg.ShareGroupHeartbeat, ours: beatOf(func(e int32) bool { return e < 0 }), levels: []level{whole},
		setup: holding, call: callClose, want: leaveWant, resume: resumeClosed, retried: true, later: true},

	{name: "open a share session", key: kmsg.ShareFetch, ours: opening, levels: []level{whole, ofPartition},
		call: callPoll, want: fetchWant, resume: resumePlain, opens: true},
	{name: "open another share session", key: kmsg.ShareFetch, ours: opening, levels: []level{whole, ofPartition},
		setup: sessionCut, call: callPoll, want: fetchWant, resume: resumePlain, opens: true, later: true},
	{name: "fetch with acknowledgements", key: kmsg.ShareFetch, ours: carries, levels: []level{whole, ofPartition, ofAcks},
		setup: polled, call: callPoll, want: fetchWant, resume: resumePlain, later: true},
	{name: "fetch with acknowledgements again", key: kmsg.ShareFetch, ours: carries, levels: []level{whole, ofPartition, ofAcks},
		setup: polledAgain, call: callPoll, want: fetchWant, resume: resumePlain, later: true},

	{name: "flush", key: kmsg.ShareAcknowledge, ours: acknowledges, levels: []level{whole, ofPartition},
		setup: polled, call: callFlush, want: ackWant, resume: resumePlain, cuts: true, skip: onlyHeld},
	{name: "flush again", key: kmsg.ShareAcknowledge, ours: acknowledges, levels: []level{whole, ofPartition},
		setup: polledAgain, call: callFlush, want: ackWant, resume: resumePlain, cuts: true, later: true, skip: onlyHeld},
	{name: "renew", key: kmsg.ShareAcknowledge, ours: renews, levels: []level{whole, ofPartition},
		setup: polled, call: callRenew, want: renewWant, resume: resumePlain, cuts: true, keeps: true, skip: onlyHeld},
	{name: "close with marks", key: kmsg.ShareAcknowledge, ours: acknowledges, levels: []level{whole, ofPartition},
		setup: polled, call: callClose, want: closeWant, resume: resumeClosed, skip: onlyHeld},
	{name: "close ends the session", key: kmsg.ShareAcknowledge, ours: ends, levels: []level{whole},
		setup: holding, call: callClose, want: endWant, resume: resumeClosed, later: true},
}

// onlyHeld: only a delayed request or response outlasts the caller. Retrying a failed one
// would be a different request.
func onlyHeld(f fault) bool {
	return f.cut && f.what.Action != faultnet.Delay && f.what.Action != faultnet.DelayRequest
}

// holding: two records are held.
func holding(c *cell, ctx context.Context) {
	first := int64(c.sent)
	c.write(ctx, 2)
	c.held = c.take(ctx, c.c, c.upTo(first, int64(c.sent)))
}

// polled: two records are held, which the call acknowledges.
func polled(c *cell, ctx context.Context) {
	holding(c, ctx)
	c.under, c.held = c.held, nil
}

// polledAgain: as polled, and others were acknowledged before.
func polledAgain(c *cell, ctx context.Context) {
	polled(c, ctx)
	c.accept(c.c, c.under)
	c.flush(c.c)
	polled(c, ctx)
}

// sessionCut: the share session is lost, and nothing is left to fetch.
func sessionCut(c *cell, ctx context.Context) {
	polled(c, ctx)
	cut := c.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareAcknowledge), Node: faultnet.Any, Action: faultnet.CutAfter})
	c.accept(c.c, c.under)
	rs, err := c.c.FlushAcks(ctx)
	require.NoError(c, err)
	require.Error(c, rs.FirstErr())
	require.Equal(c, 1, cut.Hits())
	for _, r := range c.under {
		c.done[r.Offset] = true
	}
	c.under = nil
}

// callPoll marks and polls. Records are produced before a network fault, but after an error
// response, whose fetch must not acquire them.
func callPoll(c *cell, ctx context.Context) error {
	c.accept(c.c, c.under)
	if c.f.code == 0 {
		c.write(ctx, 1)
	}
	type polling struct {
		b   shareconsumer.Batch
		err error
	}
	done := make(chan polling, 1)
	go func() {
		b, err := c.c.Poll(ctx, 100)
		done <- polling{b, err}
	}()
	if c.f.code != 0 {
		c.passed(ctx)
		if c.want.poll == nil && c.want.batch == nil {
			c.write(ctx, 1)
		}
	}
	got := <-done
	c.held = append(c.held, c.delivered(got.b.Records)...)
	if c.want.batch != nil {
		require.Len(c, got.b.Errs, 1)
		require.ErrorIs(c, got.b.Errs[0], c.want.batch)
	} else {
		require.Empty(c, got.b.Errs)
	}
	return got.err
}

// callBeat triggers an immediate heartbeat.
func callBeat(c *cell, ctx context.Context) error {
	c.c.Subscribe(c.Topic)
	c.injected.RequireHits(ctx, c)
	if c.want.poll == nil {
		return nil
	}
	_, err := c.c.Poll(ctx, 100)
	return err
}

// callFlush marks and flushes.
func callFlush(c *cell, ctx context.Context) error {
	c.accept(c.c, c.under)
	rs, err := c.c.FlushAcks(ctx)
	if err != nil {
		return err
	}
	n := int64(0)
	for _, r := range rs {
		require.Equal(c, c.want.acks == nil, r.Err == nil, "%v", r.Err)
		n += r.Last - r.First + 1
	}
	require.EqualValues(c, len(c.under), n, "one result for each mark")
	if c.want.poll != nil {
		_, err = c.c.Poll(ctx, 100)
	}
	return err
}

// callRenew renews, and what it was for is accepted later.
func callRenew(c *cell, ctx context.Context) error {
	c.held, c.under = c.under, nil
	err := c.c.Renew(ctx, c.held...)
	if c.want.poll != nil {
		_, perr := c.c.Poll(ctx, 100)
		require.ErrorIs(c, perr, c.want.poll)
		err = errors.Join(err, perr)
	}
	return err
}

func callClose(c *cell, ctx context.Context) error {
	c.accept(c.c, c.under)
	c.closed = true
	return c.c.Close(ctx)
}

// class is what the retry table says of the code.
func (f fault) class() transport.Class {
	if f.row == nil {
		return transport.ClassNone
	}
	return f.row.Class
}

// otherEpoch reports whether the broker has the share session, at another epoch.
func (f fault) otherEpoch() bool {
	return f.code == kerr.InvalidShareSessionEpoch.Code && f.level == whole
}

// network reports whether the request has no response.
func (f fault) network() bool { return f.row == nil && !f.passes }

// beatWant: errors of the way are retried, those of the group reported.
func beatWant(f fault) want {
	if f.row == nil || f.class().Retries() || f.class() == transport.ClassLost {
		return want{}
	}
	return want{poll: faulttable.CodeError(f.code)}
}

// joinWant: joining creates a group, unless the name is taken.
func joinWant(f fault) want {
	if f.code == kerr.GroupIDNotFound.Code {
		return want{poll: faulttable.CodeError(f.code)}
	}
	return beatWant(f)
}

func keepWant(f fault) want {
	w := beatWant(f)
	w.joins = f.class() == transport.ClassLost
	return w
}

// leaveWant: a group that does not know us has let us go.
func leaveWant(f fault) want {
	switch {
	case f.row == nil, f.class().Retries(), f.code == kerr.UnknownMemberID.Code, f.code == kerr.GroupIDNotFound.Code:
		return want{}
	}
	return want{call: faulttable.CodeError(f.code)}
}

// fetchWant: what a ShareFetch leads to, and the marks that go with it.
func fetchWant(f fault) want {
	err := faulttable.CodeError(f.code)
	switch {
	case f.row == nil:
		return ackWant(f)
	case f.level == ofAcks:
		return ackWant(f)
	case f.level == ofPartition: // the marks are taken
		w := want{effect: applied}
		if f.class() == transport.ClassRefresh {
			w.lost = sessionEither
		}
		if !f.class().Retries() {
			w.batch = err
		}
		return w
	}
	return ackWant(f)
}

// ackWant is what becomes of marks.
func ackWant(f fault) want {
	w := want{effect: f.effect}
	err := faulttable.CodeError(f.code)
	switch {
	case f.network():
		w.acks, w.lost, w.to = errAny, sessionLost, toSelf
	case f.row == nil: // it passes
	case f.otherEpoch(): // the locks carry over to the next session
		w.effect, w.lost = applied, sessionLost
	case f.level == whole && f.class() == transport.ClassLost:
		w.acks, w.lost, w.to = shareconsumer.ErrNotHeld, sessionLost, toSelf
	case f.level == whole && f.class().Retries():
		w.effect = applied // by the next request
		if f.code == kerr.ShareSessionLimitReached.Code {
			w.poll = err // there may be no room for long
		}
	case f.level == whole:
		w.acks, w.poll, w.to = err, err, toOthers
	case f.class() == transport.ClassRetriable:
		w.effect = applied
	case f.class() == transport.ClassRefresh:
		w.acks, w.lost = err, sessionEither // there may be nothing left to say to the node
	default:
		w.acks, w.to = err, toOthers
	}
	if f.cut {
		w.call = faulttable.ErrOutOfTime
	}
	if f.late {
		w.to = toAnybody // the broker has the old session until the copy has come
	}
	return w
}

// renewWant: a renewal is no acknowledgement, the records stay ours.
func renewWant(f fault) want {
	w := ackWant(f)
	if w.call == nil {
		w.call = w.acks
	}
	if f.level == ofPartition || f.otherEpoch() || !(f.network() || f.class() == transport.ClassLost) {
		w.to = toOthers // nobody: they are held
	}
	w.acks, w.effect = nil, notApplied
	return w
}

// closeWant: nothing is tried again.
func closeWant(f fault) want {
	w := want{effect: f.effect, lost: sessionEither}
	switch {
	case f.network():
		w.acks = errAny
	case f.row == nil:
	case f.level == whole && f.class() == transport.ClassLost:
		w.acks = shareconsumer.ErrNotHeld
	default:
		w.acks = faulttable.CodeError(f.code)
	}
	return w
}

// endWant: a session that cannot be ended goes with its connection.
func endWant(fault) want { return want{lost: sessionEither} }
