package shareconsumer_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// cell is one field of the table while it runs: a scenario, met by a fault.
type cell struct {
	*kit
	shared *tableCluster
	sc     *scenario
	f      fault
	want   want

	id       [16]byte // of the topic, which has one partition: an offset is a record
	c        *shareconsumer.Consumer
	injected faulttable.Injected
	before   counts

	held   []*shareconsumer.Record // polled, and not what the call acknowledges
	under  []*shareconsumer.Record // that the call acknowledges
	closed bool

	s       *txnsession.Session
	p       *producer.Producer
	written []string // by the open transaction
	says    claim

	mu      sync.Mutex
	marked  map[int64]int     // how often each offset was marked
	results map[int64][]error // what came of it
	done    map[int64]bool    // it must not be delivered any more
	maybe   map[int64]bool    // it may not be
}

// counts are requests of the consumer.
type counts struct{ opened, joined int }

func newCell(t *testing.T, b *tableCluster, sc *scenario, f fault) *cell {
	t.Helper()
	topic, id := b.topic()
	c := &cell{
		shared: b, sc: sc, f: f, id: id, says: claim{cell: t.Name()},
		marked: make(map[int64]int), results: make(map[int64][]error), done: make(map[int64]bool), maybe: make(map[int64]bool),
		kit: &kit{
			Kit: &testkit.Kit{T: t, Backend: b.Backend, Seeds: b.Seeds, Dial: b.Dial, Topic: topic}, emb: b.emb, raw: b.raw, group: "g-" + topic,
		},
	}
	c.NewNet(faultnet.WithDataBodies())
	c.Net.RegisterRequest(func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() })
	c.Net.RegisterRequest(func() kmsg.Request { return wire.NewAddShareAcksToTxnRequest() })
	opts := []kgo.Opt{kgo.RetryBackoffFn(func(int) time.Duration { return time.Millisecond }), kgo.MetadataMinAge(10 * time.Millisecond)}
	if f.timeout {
		opts = append(opts, kgo.RequestTimeoutOverhead(requestTimeout))
	}
	c.nc = c.Client(opts...)
	c.config("share.auto.offset.reset", "earliest")
	if sc.opens && f.what.Action == faultnet.Duplicate {
		// The duplicate, whose response is dropped, may acquire the record. It is redelivered when
		// the lock expires.
		c.config("share.record.lock.duration.ms", "5000")
	}
	c.c = c.member()
	return c
}

// member is a consumer whose results are noted.
func (c *cell) member() *shareconsumer.Consumer {
	c.Helper()
	return c.consumer(shareconsumer.MaxWait(2*shortly), shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, r := range rs {
			for o := r.First; o <= r.Last; o++ {
				c.results[o] = append(c.results[o], r.Err)
				c.done[o] = c.done[o] || r.Err == nil
			}
		}
	}))
}

func (c *cell) run() {
	ctx := tableContext(c.T)
	if c.emb == nil {
		// A busy broker may release a closed connection's records only when their 30 s locks
		// expire; see embeddedTable, whose cells do not allow for that.
		ctx = c.Ctx()
	}
	c.want = c.sc.want(c.f)
	if c.sc.setup != nil {
		c.sc.setup(c, ctx)
	}
	c.before = c.sofar()
	c.inject()
	err := c.act(ctx)
	c.injected.RequireHits(ctx, c)
	c.check(err)
	if !c.f.late {
		c.injected.Remove()
	}
	c.sc.resume(c, ctx, err)
	c.finish(ctx)
}

// inject puts the fault in place.
func (c *cell) inject() {
	f := c.f.what
	f.Key, f.Node, f.Match = int16(c.sc.key), faultnet.Any, c.sc.ours
	c.edits(&f)
	for range c.f.lost {
		c.injected = append(c.injected, c.Net.Inject(faultnet.Fault{
			Key: f.Key, Node: f.Node, Match: f.Match, Action: faultnet.CutAfter,
		}))
	}
	c.injected = append(c.injected, c.Net.Inject(f))
}

// edits has the code stand where the fault says.
func (c *cell) edits(f *faultnet.Fault) {
	switch {
	case c.f.code == 0, c.sc.key == kmsg.ShareGroupHeartbeat, c.sc.key == wire.AddShareAcksToTxnKey:
	case c.f.otherEpoch() && !c.sc.opens:
		f.Action, f.Code, f.EditRequest = faultnet.Rewrite, 0, atAnotherEpoch
	case c.f.class() == transport.ClassLost && c.f.level == whole && !c.sc.opens:
		// The broker has forgotten the session indeed, and the locks.
		code := f.Code
		f.Action, f.Code, f.EditRequest = faultnet.Rewrite, 0, forgetting
		f.Edit = func(_ kmsg.Request, r kmsg.Response) { codeAtTop(r, code) }
	case c.f.level == whole:
		f.Edit = func(_ kmsg.Request, r kmsg.Response) { codeAtTop(r, f.Code) }
	case c.sc.key == wire.TxnShareAcknowledgeKey:
		f.Edit = func(_ kmsg.Request, r kmsg.Response) { r.(*wire.TxnShareAcknowledgeResponse).ErrorCode = 0 }
	default:
		code := f.Code
		f.Code = 0 // it would be set everywhere
		f.Edit = func(_ kmsg.Request, r kmsg.Response) { codeInPartition(r, c.id, code, c.f.level) }
		if c.f.level == ofAcks || c.sc.key == kmsg.ShareAcknowledge {
			f.EditRequest = withoutAcks
		}
	}
}

// codeAtTop reduces the response to a top-level error code.
func codeAtTop(r kmsg.Response, code int16) {
	switch r := r.(type) {
	case *kmsg.ShareFetchResponse:
		r.ErrorCode, r.Topics = code, nil
	case *kmsg.ShareAcknowledgeResponse:
		r.ErrorCode, r.Topics = code, nil
	case *wire.TxnShareAcknowledgeResponse:
		r.ErrorCode, r.Topics = code, nil
	}
}

// codeInPartition puts a code where the broker's response has none.
func codeInPartition(r kmsg.Response, id [16]byte, code int16, at level) {
	switch r := r.(type) {
	case *kmsg.ShareFetchResponse:
		rp := kmsg.NewShareFetchResponseTopicPartition()
		if len(r.Topics) > 0 {
			rp.AcknowledgeErrorCode = r.Topics[0].Partitions[0].AcknowledgeErrorCode
		}
		if at == ofAcks {
			rp.AcknowledgeErrorCode = code
		} else {
			rp.ErrorCode = code
		}
		rt := kmsg.NewShareFetchResponseTopic()
		rt.TopicID, rt.Partitions = id, []kmsg.ShareFetchResponseTopicPartition{rp}
		r.Topics = []kmsg.ShareFetchResponseTopic{rt}
	case *kmsg.ShareAcknowledgeResponse:
		rp := kmsg.NewShareAcknowledgeResponseTopicPartition()
		rp.ErrorCode = code
		rt := kmsg.NewShareAcknowledgeResponseTopic()
		rt.TopicID, rt.Partitions = id, []kmsg.ShareAcknowledgeResponseTopicPartition{rp}
		r.Topics = []kmsg.ShareAcknowledgeResponseTopic{rt}
	}
}

// withoutAcks edits a request so that it only advances the share session.
func withoutAcks(r kmsg.Request) {
	switch r := r.(type) {
	case *kmsg.ShareFetchRequest:
		for i := range r.Topics {
			for j := range r.Topics[i].Partitions {
				r.Topics[i].Partitions[j].AcknowledgementBatches = nil
			}
		}
	case *kmsg.ShareAcknowledgeRequest:
		r.Topics, r.IsRenewAck = nil, false
	}
}

// forgetting has a broker end the share session.
func forgetting(r kmsg.Request) {
	switch r := r.(type) {
	case *kmsg.ShareFetchRequest:
		r.Topics, r.ForgottenTopicsData, r.ShareSessionEpoch = nil, nil, -1
	case *kmsg.ShareAcknowledgeRequest:
		r.Topics, r.IsRenewAck, r.ShareSessionEpoch = nil, false, -1
	}
}

// act makes the call that sends the request. If the fault is meant to outlast the caller, the
// caller's context is canceled once the fault is hit.
func (c *cell) act(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if c.f.cut {
		c.injected.CancelAtHit(ctx, cancel)
	}
	return c.sc.call(c, ctx)
}

// passed waits until the client has what the fault has for it.
func (c *cell) passed(ctx context.Context) {
	c.Helper()
	last := c.injected[len(c.injected)-1]
	require.NoError(c, last.WaitHits(ctx, 1))
	require.NoError(c, c.Net.Wait(ctx, func(log []faultnet.Request) bool {
		for _, r := range slices.Backward(log) {
			if r.Action != 0 {
				return r.Responded
			}
		}
		return false
	}))
}

// write produces records.
func (c *cell) write(ctx context.Context, n int) {
	c.Helper()
	var rs []*kgo.Record
	for range n {
		rs = append(rs, &kgo.Record{Topic: c.Topic, Value: fmt.Append(nil, c.sent)})
		c.sent++
	}
	require.NoError(c, c.raw.ProduceSync(ctx, rs...).FirstErr())
}

// take polls until every record that was written is there, but for those that are
// not to come to this member.
func (c *cell) take(ctx context.Context, m *shareconsumer.Consumer, missing func(map[int64]bool) bool) []*shareconsumer.Record {
	c.Helper()
	var recs []*shareconsumer.Record
	got := make(map[int64]bool)
	for missing(got) {
		b, err := m.Poll(ctx, 100)
		require.NoError(c, err, "with %d records", len(recs))
		require.Empty(c, b.Errs)
		recs = append(recs, c.delivered(b.Records)...)
		for _, r := range b.Records {
			got[r.Offset] = true
		}
	}
	return recs
}

// delivered asserts that records may be delivered.
func (c *cell) delivered(recs []*shareconsumer.Record) []*shareconsumer.Record {
	c.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range recs {
		require.Equal(c, fmt.Sprint(r.Offset), string(r.Value))
		require.False(c, c.done[r.Offset], "offset %d was redelivered after it was accepted", r.Offset)
	}
	return recs
}

// upTo waits for the records of an interval of offsets that are not done.
func (c *cell) upTo(first, end int64) func(map[int64]bool) bool {
	return func(got map[int64]bool) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		for o := first; o < end; o++ {
			if !got[o] && !c.done[o] && !c.maybe[o] {
				return true
			}
		}
		return false
	}
}

// accept marks records.
func (c *cell) accept(m *shareconsumer.Consumer, recs []*shareconsumer.Record) {
	c.mu.Lock()
	for _, r := range recs {
		c.marked[r.Offset]++
	}
	c.mu.Unlock()
	m.MarkAcks(kgo.AckAccept, recs...)
}

// sofar counts what the consumer has sent.
func (c *cell) sofar() (n counts) {
	for _, r := range c.Net.Log() {
		req, err := r.Decode()
		if err != nil {
			continue
		}
		switch req := req.(type) {
		case *kmsg.ShareFetchRequest:
			isProbe := req.MaxBytes == 1 // of package abortstall, which has a session of its own
			if req.ShareSessionEpoch == 0 && !isProbe {
				n.opened++
			}
		case *kmsg.ShareGroupHeartbeatRequest:
			if req.MemberEpoch == 0 {
				n.joined++
			}
		}
	}
	return n
}
