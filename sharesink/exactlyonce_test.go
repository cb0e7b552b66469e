package sharesink_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const keyTxnShareAcknowledge = wire.TxnShareAcknowledgeKey

func TestTransactionHasOutputAndAcks(t *testing.T) {
	runOn(t, embedded, 3, func(k *kit) {
		k.produce(500)
		h := new(hooks)
		cfg := k.exactlyOnce()
		cfg.TransactionRecords = 50
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 500 }, "all is committed")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 500), k.read(k.out))
		require.Empty(k, h.failures)
		for _, c := range h.commits {
			require.LessOrEqual(k, c.Accepted, 50)
		}
		require.GreaterOrEqual(k, k.emb.Requests(int16(kmsg.EndTxn)), 10)
		k.nothingLeft()
	})
}

func TestTransactionIsCommittedAfterTheInterval(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		h := new(hooks)
		cfg := k.exactlyOnce()
		cfg.CommitInterval = 300 * time.Millisecond
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		for i := range 3 {
			k.produce(1)
			k.eventually(func() bool { a, _, _ := h.sum(); return a == i+1 }, "it is committed, though the transaction is not full")
		}
		require.NoError(k, w.stop())
		for _, c := range h.commits {
			require.GreaterOrEqual(k, c.Age, 300*time.Millisecond)
		}
	})
}

func TestTransactionIsCommittedWithinHalfALock(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.record.lock.duration.ms", "4000")
		k.produce(1)
		h := new(hooks)
		cfg := k.exactlyOnce()
		cfg.CommitInterval = time.Hour
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "it is committed")
		require.NoError(k, w.stop())
		require.Less(k, h.commits[0].Age, 4*time.Second)
	})
}

func TestNextWorkerAbortsWhatACrashedOneLeft(t *testing.T) {
	for name, key := range map[string]int16{
		"before anything is written": int16(kmsg.Produce),
		"before the acknowledgement": keyTxnShareAcknowledge,
		"before the commit":          int16(kmsg.EndTxn),
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				k.produce(100)
				cfg := k.exactlyOnce()
				cfg.TransactionRecords, cfg.StopTimeout = 20, 100*time.Millisecond
				cfg.Consumer["max.poll.records"] = "10"

				nw, h := k.network(), new(hooks)
				cut := make(chan struct{})
				dead := nw.Inject(faultnet.Fault{Key: key, Node: faultnet.Any, Skip: 2, Action: faultnet.CutBefore})
				first := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					if dead.Hits() > 0 {
						nw.DownAll()
					}
					return k.mirror(ctx, tc, rs)
				}}))
				go func() {
					defer close(cut)
					for dead.Hits() == 0 {
						if nw.Wait(k.ctx(), func([]faultnet.Request) bool { return dead.Hits() > 0 }) != nil {
							return
						}
					}
					nw.DownAll()
				}()
				<-cut
				require.Equal(k, 1, dead.Hits())

				second := k.run(k.nc, cfg, only(&task{put: k.mirror}))
				k.eventually(func() bool { return len(k.read(k.out)) == 100 }, "the second worker takes over")
				nw.UpAll()
				_ = first.stop()
				require.NoError(k, second.stop())
				require.Equal(k, once("out ", 0, 100), k.read(k.out))
				k.nothingLeft()
			})
		})
	}
}

func TestSessionTimeoutReleasesRecordsOfACrashedWorker(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(10)
		cfg := k.exactlyOnce()
		cfg.StopTimeout = 100 * time.Millisecond
		cfg.TransactionTimeout, cfg.TransactionSessionTimeout = 15*time.Minute, time.Minute
		nw := k.network()
		dead := nw.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore})
		first := k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(&task{put: k.mirror}))
		require.NoError(k, dead.WaitHits(k.ctx(), 1))
		nw.DownAll()

		cfg.TransactionalIDPrefix += "-second"
		h := new(hooks)
		second := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.produce(5)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 5 }, "the second worker has what nobody has locked")
		require.Empty(k, k.read(k.out), "readers wait for the first one's transaction")
		k.emb.Advance(time.Minute)
		k.eventually(func() bool { return len(k.read(k.out)) == 15 }, "the session is over")
		dead.Remove()
		nw.UpAll()
		_ = first.stop()
		require.NoError(k, second.stop())
		require.Equal(k, once("out ", 0, 15), k.read(k.out))
		k.nothingLeft()
	}, txntest.KIP1309())
}

// It must not take the transactional id back.
func TestFencedWorkerEnds(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		h := new(hooks)
		cfg := k.exactlyOnce()
		cfg.CommitInterval = 10 * time.Millisecond
		first := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.produce(1)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "the first works")

		s, err := txnsession.New(k.nc, k.name+"-0")
		require.NoError(k, err)
		defer s.Close(context.Background())
		require.NoError(k, s.Initialize(k.ctx()))
		k.produce(10)
		err = first.wait()
		require.True(k, txnsession.IsFenced(err), "%v", err)
		var se *sharesink.Error
		require.ErrorAs(k, err, &se)
		require.Equal(k, k.name, se.Worker)

		cfg.TransactionalIDPrefix = "another-" + k.name
		second := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 11 }, "the second gets what the first had")
		require.NoError(k, second.stop())
		require.Equal(k, once("out ", 0, 11), k.read(k.out))
		require.NoError(k, s.Begin(k.ctx()), "the owner of the id is still its owner")
	})
}

func TestExactlyOnceSinkOfANewGroupCreatesItsClaimLog(t *testing.T) {
	runOn(t, kafka44, 1, func(k *kit) {
		k.produce(1)
		cfg := k.exactlyOnce()
		cfg.Group, cfg.ClaimLog = k.name+"-new", "claims-"+k.name
		w := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 1 }, "the backlog is mirrored")
		require.NoError(k, w.stop())
	})
}

func TestRetriableAbortsTheTransaction(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(40)
		h := new(hooks)
		cfg := k.exactlyOnce()
		cfg.TransactionRecords = 30
		cfg.Consumer["max.poll.records"] = "10"
		calls := 0
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			calls++
			if err := k.mirror(ctx, tc, rs); err != nil {
				return err
			}
			if calls == 2 {
				return sharesink.Retriable(errors.New("not now"))
			}
			return nil
		}}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 40 }, "all is committed in the end")
		require.NoError(k, w.stop())
		require.Len(k, h.of("put"), 1)
		require.Equal(k, once("out ", 0, 40), k.read(k.out))
		k.nothingLeft()
	})
}

func TestFailedCommitIsResolved(t *testing.T) {
	for name, fault := range map[string]faultnet.Fault{
		"answer lost":          {Key: int16(kmsg.EndTxn), Action: faultnet.CutAfter},
		"not sent":             {Key: int16(kmsg.EndTxn), Action: faultnet.CutBefore},
		"refused":              {Key: int16(kmsg.EndTxn), Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code},
		"acknowledgement lost": {Key: keyTxnShareAcknowledge, Action: faultnet.CutAfter},
		"write refused":        {Key: int16(kmsg.Produce), Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				nw, h := k.network(), new(hooks)
				fault.Node, fault.Skip = faultnet.Any, 1
				inj := nw.Inject(fault)
				w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), k.exactlyOnce(), only(&task{put: k.mirror}))
				k.produce(10)
				k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "the first are committed")
				k.produce(20)
				k.eventually(func() bool { return len(k.read(k.out)) == 30 }, "all are committed")
				require.NoError(k, w.stop())
				require.NoError(k, inj.Err())
				require.Equal(k, 1, inj.Hits())
				require.Equal(k, once("out ", 0, 30), k.read(k.out))
				k.nothingLeft()
			})
		})
	}
}

// The leader of a partition does not reach the coordinator, and stages nothing.
func TestFailedRegistrationIsRetried(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.emb.RefuseRegistrations(kerr.CoordinatorNotAvailable.Code, 1)
		h := new(hooks)
		w := k.run(k.client(netclient.WithHooks(h)), k.exactlyOnce(), only(&task{put: k.mirror}))
		k.produce(10)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "all are committed")
		require.NoError(k, w.stop())
		require.Len(k, h.of("commit"), 1)
		require.ErrorIs(k, h.of("commit")[0].Err, kerr.CoordinatorNotAvailable)
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
		k.nothingLeft()
	})
}

func TestTimedOutTransactionIsPutAgain(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.record.lock.duration.ms", "1000")
		h := new(hooks)
		cfg := k.exactlyOnce()
		calls := 0
		w := k.runWarm(cfg, h, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if calls++; calls == 1 {
				done := make(chan struct{})
				tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: []byte("torn")}, func(*kgo.Record, error) { close(done) })
				<-done
				k.emb.Advance(time.Minute) // the default of TransactionTimeout
			}
			return k.mirror(ctx, tc, rs)
		}}))
		k.produce(10)
		k.eventually(func() bool { return len(k.read(k.out)) == 10 }, "all are copied")
		require.NoError(k, w.stop())
		require.NotEmpty(k, h.all())
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
		k.nothingLeft()
	})
}

// Of several Puts in a transaction one fails, more often than there are deliveries.
func TestFailedPutCostsOthersNoDelivery(t *testing.T) {
	for name, tt := range map[string]struct {
		err         error
		times, left int
	}{
		"again and again": {sharesink.Retriable(errors.New("not now")), 5, 20},
		"for good":        {errors.New("no such table"), 1, 10},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				k.config("share.delivery.count.limit", "3")
				k.config("share.record.lock.duration.ms", "3000") // after half of that a commit is due
				h := new(hooks)
				cfg := k.exactlyOnce()
				cfg.CommitInterval, cfg.TransactionRecords, cfg.MaxBackoff = time.Hour, 20, 10*time.Millisecond
				cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
				cfg.Consumer["max.poll.records"] = "10"
				puts, failed, deliveries := 0, 0, make(map[int32]bool)
				w := k.runWarm(cfg, h, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					if puts++; puts == 1 {
						k.produce(10)
					}
					deliveries[rs[0].DeliveryCount()] = true
					if string(rs[0].Value) == "10" && failed < tt.times {
						failed++
						return tt.err
					}
					return k.mirror(ctx, tc, rs)
				}}))
				k.produce(10)
				k.eventually(func() bool { return len(k.read(k.out)) == tt.left && len(h.of("put")) == tt.times }, "the others are copied")
				require.NoError(k, w.stop())
				require.Equal(k, once("out ", 0, tt.left), k.read(k.out))
				require.Equal(k, map[int32]bool{1: true}, deliveries, "it was always the first delivery")
				require.Greater(k, puts, tt.times+1, "the first ten were put again")
				k.nothingLeft()
			})
		})
	}
}

// docs/sharesink.md warns that a Put and its commit must finish within TransactionTimeout.
func TestSlowSinkNeedsALongerTransactionTimeout(t *testing.T) {
	t.Parallel()
	for timeout, want := range map[time.Duration][]string{0: nil, 2 * time.Minute: {"tea"}} {
		t.Run(timeout.String(), func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Write("tea")
				cfg := exactlyOnceSink()
				cfg.TransactionTimeout = timeout
				sink := sinkOf(e, cfg, &task{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
					produceInvoices(ctx, tc, orders...)
					select {
					case <-time.After(90 * time.Second):
						return nil
					case <-ctx.Done():
						return ctx.Err()
					}
				}})
				require.NoError(t, sink(e.Within(4*time.Minute), e.Client))
				e.RequireCommitted("invoices", want...)
			})
		})
	}
}
