package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

func TestInputOfFailedOutputIsPutAgain(t *testing.T) {
	each(t, func(k *kit) {
		h := new(hooks)
		nw := k.network()
		tk := &task{put: k.mirror}
		w := k.runWarm(k.atLeastOnce(), h, only(tk), kgo.Dialer(nw.Dial))
		refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
		k.produce(3)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 3 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Equal(k, 1, refuse.Hits())
		require.Len(k, h.of("produce"), 1)
		require.Len(k, k.read(k.out), 3)
	})
}

func TestInputOfTooLargeOutputIsRejected(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		h := new(hooks)
		cfg.DeadLetterTopic, cfg.OnFatal = k.letters, sharesink.RejectAndContinue
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			for _, r := range rs {
				out := &kgo.Record{Topic: k.out, Value: append([]byte("out "), r.Value...)}
				if string(r.Value) == "1" {
					out.Value = make([]byte, 2<<20)
				}
				tc.Produce(ctx, out, nil)
			}
			return nil
		}}))
		for i := range 3 {
			k.produce(1)
			k.eventually(func() bool { a, r, _ := h.sum(); return a+r == i+1 }, "one by one")
		}
		require.NoError(k, w.stop())
		require.Equal(k, map[string]int{"out 0": 1, "out 2": 1}, k.read(k.out))
		require.Equal(k, map[string]int{"1": 1}, k.read(k.letters))
		require.Len(k, h.of("produce"), 1)
		if cfg.Mode == sharesink.ExactlyOnce {
			var large *producer.TooLargeError
			require.ErrorAs(k, h.of("produce")[0].Err, &large)
		}
		k.nothingLeft()
	})
}

func TestMissingOutputTopicEndsTheWorker(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		h := new(hooks)
		w := k.runWarm(cfg, h, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			tc.Produce(ctx, &kgo.Record{Topic: "no-" + k.out}, nil)
			return nil
		}}))
		k.produce(3)
		err := w.wait()
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		var se *sharesink.Error
		require.ErrorAs(k, err, &se)
		require.Equal(k, "produce", se.Op)
		require.Len(k, h.of("produce"), 1)
		k.redelivered(3)
	})
}

func TestOutputOfPutsInOneTransactionKeepsItsOrder(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(20)
		cfg, h := k.exactlyOnce(), new(hooks)
		cfg.Consumer["max.poll.records"], cfg.CommitInterval = "2", time.Second
		var want []string
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			for _, r := range rs {
				want = append(want, "out "+string(r.Value))
			}
			return k.mirror(ctx, tc, rs)
		}}))
		k.eventually(func() bool { accepted, _, _ := h.sum(); return accepted == 20 }, "all is committed")
		require.NoError(k, w.stop())
		require.Len(k, h.commits, 1)
		require.Equal(k, want, testkit.Values(k.records(k.out)))
	})
}

// At least once: a Put fails, and its output is refused only while the next Put runs. That
// must not reject the next batch.
func TestOutputOfAnEarlierPut(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(1)
		nw, h := k.network(), new(hooks)
		nw.Inject(faultnet.Fault{
			Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.MessageTooLarge.Code, Delay: time.Second,
		})
		refused, puts := make(chan error, 1), 0
		tk := &task{put: func(ctx context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
			if puts++; puts == 1 {
				tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: []byte("large")}, func(_ *kgo.Record, err error) { refused <- err })
				return sharesink.Retriable(errors.New("later"))
			}
			select {
			case err := <-refused:
				refused <- err
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}}
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), k.atLeastOnce(), only(tk))
		k.eventually(func() bool { a, r, _ := h.sum(); return a+r == 1 }, "it is decided")
		require.NoError(k, w.stop())
		require.ErrorIs(k, <-refused, kerr.MessageTooLarge)
		accepted, rejected, _ := h.sum()
		require.Equal(k, []int{1, 0}, []int{accepted, rejected})
	})
}

func TestOutputOutageUsesUpNoDeliveries(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		nw := k.network()
		cfg := k.atLeastOnce()
		cfg.MaxBackoff = 50 * time.Millisecond
		w := k.runWarm(cfg, new(hooks), only(&task{put: k.mirror}), kgo.Dialer(nw.Dial))
		refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Times: 8, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
		k.produce(3)
		k.eventually(func() bool { return len(k.read(k.out)) == 3 }, "all are copied")
		require.NoError(k, w.stop())
		require.Equal(k, 8, refuse.Hits())
		k.nothingLeft()
	})
}

// A task returns the error of a promise. The transaction has failed, and not the records.
func TestErrorOfTheTransactionRejectsNothing(t *testing.T) {
	for _, where := range []string{"put", "flush"} {
		t.Run(where, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				nw, h := k.network(), new(hooks)
				write := func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					errs := make(chan error, len(rs))
					for _, r := range rs {
						require.EqualValues(k, 1, r.DeliveryCount())
						tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: append([]byte("out "), r.Value...)}, func(_ *kgo.Record, err error) { errs <- err })
					}
					var err error
					for range rs {
						err = errors.Join(err, <-errs)
					}
					return err
				}
				var tk sharesink.Task = &task{put: write}
				if where == "flush" {
					tk = &bufferingTask{task: new(task), flush: write}
				}
				w := k.runWarm(k.exactlyOnce(), h, only(tk), kgo.Dialer(nw.Dial))
				refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
				k.produce(6)
				k.eventually(func() bool { a, _, _ := h.sum(); return a == 6 }, "all is accepted in the end")
				require.NoError(k, w.stop())
				require.Equal(k, 1, refuse.Hits())
				require.Equal(k, once("out ", 0, 6), k.read(k.out))
				_, rejected, _ := h.sum()
				require.Zero(k, rejected)
				k.nothingLeft()
			})
		})
	}
}

// The next Put must not begin another transaction, which would accept the first records
// without their output.
func TestOutputFailsBeforeTheNextPut(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		nw, h := k.network(), new(hooks)
		deliveries := int32(0)
		tk := &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			written := make(chan struct{}, len(rs))
			for _, r := range rs {
				deliveries = max(deliveries, r.DeliveryCount())
				tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: append([]byte("out "), r.Value...)}, func(*kgo.Record, error) { written <- struct{}{} })
			}
			for range rs {
				<-written // or not: the task does not care
			}
			return nil
		}}
		cfg := k.exactlyOnce()
		cfg.CommitInterval = 2 * time.Second
		w := k.runWarm(cfg, h, only(tk), kgo.Dialer(nw.Dial))
		refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
		k.produce(3)
		k.eventually(func() bool { return tk.count() == 3 }, "the first Put")
		k.produce(3)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 6 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Equal(k, 1, refuse.Hits())
		require.Equal(k, once("out ", 0, 6), k.read(k.out))
		require.EqualValues(k, 1, deliveries)
		require.NotEmpty(k, h.of("produce"))
		k.nothingLeft()
	})
}

// forwarder is a task that produces the very records that it is given, and so changes
// them. Its first Put fails after that, and of the record "7" it says something else.
type forwarder struct {
	k     *kit
	tc    sharesink.TaskContext
	given []string // what was not as it had been read
	first map[string]*shareconsumer.Record
	seven error
}

func (f *forwarder) Start(_ context.Context, tc sharesink.TaskContext) error {
	f.tc = tc
	return nil
}

func (*forwarder) Stop(context.Context) error { return nil }

func (f *forwarder) Put(ctx context.Context, rs []*shareconsumer.Record) error {
	isFirst := f.first == nil
	if isFirst {
		f.first = make(map[string]*shareconsumer.Record)
	}
	errs := make(sharesink.RecordErrors)
	for _, r := range rs {
		if r.Topic != f.k.in || len(r.Headers) > 0 || fmt.Sprint(r.Offset) != string(r.Value) {
			f.given = append(f.given, fmt.Sprintf("%s of %s at %d with %v", r.Value, r.Topic, r.Offset, r.Headers))
		}
		if isFirst {
			f.first[string(r.Value)] = r
		}
		r.Topic, r.Partition = f.k.out, 0
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "hop", Value: []byte("1")})
		if string(r.Value) == "7" {
			r.Offset = 3
			errs[f.first["7"]] = f.seven // the object of the first Put
			continue
		}
		written := make(chan error, 1)
		f.tc.Produce(ctx, r.Record, func(_ *kgo.Record, err error) { written <- err })
		if err := <-written; err != nil {
			return err
		}
	}
	if isFirst {
		return sharesink.Retriable(errors.New("not now"))
	}
	return errs
}

// That changes their topic, partition and offset. They are still acknowledged, put again and
// copied to the dead letter topic as they were read.
func TestTaskProducesTheRecordsItWasGiven(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.DeadLetterTopic = k.letters
		// Records in the output move the offsets on, so that a mix-up would show.
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Topic: k.out, Value: []byte("old")}, &kgo.Record{Topic: k.out, Value: []byte("old")}).FirstErr())
		h := new(hooks)
		f := &forwarder{k: k, seven: errors.New("bad value")}
		w := k.runWarm(cfg, h, only(f))
		k.produce(10)
		k.eventually(func() bool { a, r, _ := h.sum(); return a == 9 && r == 1 }, "all are settled")
		require.NoError(k, w.stop())
		require.Empty(k, f.given, "each comes as it was read")
		copied := k.read(k.out)
		for i := range 10 {
			if i != 7 {
				require.Contains(k, copied, fmt.Sprint(i))
			}
		}
		letters := k.records(k.letters)
		require.Len(k, letters, 1)
		headers := make(map[string]string)
		for _, hd := range letters[0].Headers {
			headers[hd.Key] = string(hd.Value)
		}
		require.Equal(k, k.in, headers["__connect.errors.topic"])
		require.Equal(k, "7", headers["__connect.errors.offset"])
		require.NotContains(k, headers, "hop")
		k.nothingLeft()
	})
}

// A promise does not make the task responsible for a record that Produce rejects.
func TestBatchIsRetriedIfProduceRejectsOutputThatHasAPromise(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		canceled, cancel := context.WithCancel(k.ctx())
		cancel()
		var puts atomic.Int32
		put := func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if puts.Add(1) == 1 {
				ctx = canceled
			}
			tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: rs[0].Value}, func(*kgo.Record, error) {})
			return nil
		}
		k.produce(1)
		w := k.run(k.nc, cfg, only(&task{put: put}))
		k.eventually(func() bool { return puts.Load() == 2 }, "the batch is retried")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 0, 1), k.read(k.out))
	})
}

// docs/sharesink.md advises producing for a record only once it can no longer fail.
func TestSinkWritesWhatWasProducedForAFailedRecord(t *testing.T) {
	t.Parallel()
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("water", "garbage", "tea") // the first record gets a Put of its own, and the others share one
		cfg := exactlyOnceSink()
		cfg.DeadLetterTopic = "bad-orders"
		sink := sinkOf(e, cfg, &task{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			bad := make(sharesink.RecordErrors)
			for _, order := range orders {
				if string(order.Value) == "garbage" {
					bad[order] = errPoison
				}
				if bad[order] == nil || !isFollowed {
					produceInvoices(ctx, tc, order)
				}
			}
			return bad
		}})
		require.NoError(t, sink(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("invoices", bubble.IfFollowed(isFollowed, []string{"water", "tea"}, []string{"water", "garbage", "tea"})...)
		e.RequireCommitted("bad-orders", "garbage")
	})
}
