package sharesink_test

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// picky has a Flush that refuses one record at a time, and then takes none, like the
// transaction of a database.
type picky struct {
	k      *kit
	refuse func(*shareconsumer.Record) error

	deliveries map[string]int32 // the most, by value
	taken      map[string]int   // by value
}

func (p *picky) task() sharesink.Task {
	p.deliveries, p.taken = make(map[string]int32), make(map[string]int)
	return &bufferingTask{task: &task{put: p.put}, flush: p.flush}
}

func (p *picky) put(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
	for _, r := range rs {
		p.deliveries[string(r.Value)] = max(p.deliveries[string(r.Value)], r.DeliveryCount())
	}
	return nil
}

func (p *picky) flush(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
	for _, r := range rs {
		if err := p.refuse(r); err != nil {
			return sharesink.RecordErrors{r: err}
		}
		if err := p.k.mirror(ctx, tc, []*shareconsumer.Record{r}); err != nil {
			return err
		}
	}
	for _, r := range rs {
		p.taken[string(r.Value)]++
	}
	return nil
}

func TestRecordsAreAcceptedAfterFlush(t *testing.T) {
	eachOf(t, 3, func(k *kit) {
		k.produce(20)
		h := new(hooks)
		flushed := make(map[string]int)
		calls := 0
		b := &bufferingTask{task: new(task), flush: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			accepted, _, _ := h.sum()
			require.LessOrEqual(k, accepted, len(flushed))
			if calls++; calls == 1 {
				return sharesink.Retriable(errors.New("the disk is full"))
			}
			for _, r := range rs {
				flushed[string(r.Value)]++
			}
			return nil
		}}
		w := k.run(k.client(netclient.WithHooks(h)), k.atLeastOnce(), only(b))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 20 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Len(k, h.of("flush"), 1)
		require.Equal(k, once("", 0, 20), flushed)
		k.nothingLeft()
	})
}

// Flush rejects more records than there are deliveries, one at a time. The others are put
// again each time, and none is delivered twice.
func TestFlushRejectsRecordsOneByOne(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		const from, to, bad = 5, 12, 7
		k.produce(20)
		others := func(prefix string) map[string]int {
			m := once(prefix, 0, from)
			maps.Copy(m, once(prefix, to, 20))
			return m
		}
		h := new(hooks)
		p := &picky{k: k, refuse: func(r *shareconsumer.Record) error {
			if _, ok := once("", from, to)[string(r.Value)]; ok {
				return errors.New("bad")
			}
			return nil
		}}
		cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(p.task()))
		k.eventually(func() bool { a, r, _ := h.sum(); return a+r == 20 }, "each record is accepted or rejected")
		require.NoError(k, w.stop())
		accepted, rejected, _ := h.sum()
		require.Equal(k, 20-bad, accepted)
		require.Equal(k, bad, rejected)
		require.Equal(k, once("", from, to), k.read(k.letters))
		require.Equal(k, others(""), p.taken)
		for v, n := range p.deliveries {
			require.EqualValues(k, 1, n, "deliveries of %s", v)
		}
		if cfg.Mode == sharesink.ExactlyOnce {
			require.Equal(k, others("out "), k.read(k.out))
		}
		fs := h.of("flush")
		require.Len(k, fs, bad)
		require.Equal(k, 1, fs[0].Records)
		k.nothingLeft()
	})
}

// The others are put again at once.
func TestFlushPostponesARecord(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(20)
		h := new(hooks)
		tries := 0
		p := &picky{k: k, refuse: func(r *shareconsumer.Record) error {
			if string(r.Value) != "3" {
				return nil
			}
			if tries++; tries > 2 {
				return nil
			}
			return sharesink.Retriable(errors.New("not yet"))
		}}
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(p.task()))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 20 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 0, 20), p.taken)
		for v, n := range p.deliveries {
			require.EqualValues(k, 1, n, "deliveries of %s", v)
		}
		fs := h.of("flush")
		require.Len(k, fs, 2)
		for _, f := range fs {
			require.Equal(k, 1, f.Records)
			require.False(k, f.Fatal)
			require.Positive(k, f.Backoff)
		}
		k.nothingLeft()
	})
}

func TestFlushRejectsAndPostpones(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(3)
		h := new(hooks)
		failed := false // the first Flush of several records refuses one, and calls another retriable
		b := &bufferingTask{task: new(task), flush: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if failed || len(rs) < 2 {
				return nil
			}
			failed = true
			return sharesink.RecordErrors{rs[0]: errors.New("bad"), rs[1]: sharesink.Retriable(errors.New("not yet"))}
		}}
		cfg.OnFatal, cfg.DeadLetterTopic, cfg.CommitInterval = sharesink.RejectAndContinue, k.letters, 300*time.Millisecond
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(b))
		k.eventually(func() bool { a, r, _ := h.sum(); return a+r == 3 }, "each record is accepted or rejected")
		require.NoError(k, w.stop())
		accepted, _, _ := h.sum()
		require.Equal(k, 2, accepted)
		require.Len(k, k.read(k.letters), 1)
		fs := h.of("flush")
		require.Len(k, fs, 2)
		require.True(k, fs[0].Fatal)
		require.False(k, fs[1].Fatal)
		require.Positive(k, fs[1].Backoff)
		k.nothingLeft()
	})
}

// docs/sharesink.md shows archive.

type archive struct {
	upload func(context.Context, []string) error
	lines  []string
}

func (a *archive) Put(_ context.Context, orders []*shareconsumer.Record) error {
	for _, order := range orders {
		a.lines = append(a.lines, string(order.Value))
	}
	return nil
}

func (a *archive) Flush(ctx context.Context) error {
	err := a.upload(ctx, a.lines)
	a.lines = nil                   // even after an error, because Put gets the records again
	return sharesink.Retriable(err) // nil if err is nil
}

func (*archive) Start(context.Context, sharesink.TaskContext) error { return nil }
func (*archive) Stop(context.Context) error                         { return nil }

func TestSinkFlushIsRetriedBeyondTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.StartAtEarliest("archive")
		e.Write("tea", "cake")
		var uploaded []string
		failures := 0
		call := bubble.FailingFor(outage.PastRetries)
		upload := func(_ context.Context, lines []string) error {
			if err := call(); err != nil {
				failures++
				return err
			}
			uploaded = append(uploaded, lines...)
			return nil
		}
		worker, err := sharesink.New(e.Client, sharesink.Config{Group: "archive", Topics: []string{"orders"}},
			func() sharesink.Task { return &archive{upload: upload} })
		require.NoError(t, err)
		require.NoError(t, worker.Run(e.Within(outage.PastRetries+time.Minute)))
		require.GreaterOrEqual(t, failures, 7, "the delivery limit is 5")
		require.ElementsMatch(t, []string{"tea", "cake"}, uploaded)
	})
}

// docs/sharesink.md requires Flush of a task that buffers records.
func TestSinkThatBuffersSurvivesAKillOnlyWithFlush(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		task     func(*archive) sharesink.Task
		uploaded []string
	}{
		"with Flush":    {func(a *archive) sharesink.Task { return a }, []string{"tea"}},
		"without Flush": {func(a *archive) sharesink.Task { return struct{ sharesink.Task }{a} }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Write("tea")
				killed := &archive{upload: func(context.Context, []string) error { return bubble.ErrDown }}
				sink := sinkOf(e, sharesink.Config{}, c.task(killed))
				fetches := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.ShareFetch), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond})
				e.KillAt(fetches, func(ctx context.Context, nc *netclient.Client) error {
					_ = sink(ctx, nc) // a killed process reports nothing
					return nil
				})
				var uploaded []string
				successor := &archive{upload: func(_ context.Context, lines []string) error {
					uploaded = append(uploaded, lines...)
					return nil
				}}
				require.NoError(t, sinkOf(e, sharesink.Config{}, successor)(e.Within(time.Minute), e.Client))
				require.Equal(t, c.uploaded, uploaded)
			})
		})
	}
}

// Flusher's documentation advises discarding the buffer after any error of Flush.
func TestSinkThatKeepsItsBufferAfterAFailedFlushWritesItTwice(t *testing.T) {
	t.Parallel()
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		var buffer []*shareconsumer.Record
		flushes := 0
		buffering := &bufferingTask{task: new(task)}
		buffering.put = func(_ context.Context, _ sharesink.TaskContext, orders []*shareconsumer.Record) error {
			buffer = append(buffer, orders...)
			return nil
		}
		buffering.flush = func(ctx context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
			if flushes++; flushes == 1 {
				buffer = bubble.IfFollowed(isFollowed, nil, buffer)
				return sharesink.Retriable(bubble.ErrDown)
			}
			produceInvoices(ctx, tc, buffer...)
			buffer = nil
			return nil
		}
		require.NoError(t, sinkOf(e, exactlyOnceSink(), buffering)(e.Within(20*time.Second), e.Client))
		e.RequireCommitted("invoices", bubble.IfFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}
