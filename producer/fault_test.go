package producer_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Whatever happens to a Produce request, a committed transaction has each record once and
// in order.
func TestProduceFaults(t *testing.T) {
	t.Parallel()
	for name, f := range map[string]faultnet.Fault{
		"connection refused":          {Action: faultnet.Refuse},
		"cut before the broker":       {Action: faultnet.CutBefore},
		"cut after the broker":        {Action: faultnet.CutAfter},
		"cut, arrives late":           {Action: faultnet.CutLate, Delay: 20 * time.Millisecond},
		"sent twice":                  {Action: faultnet.Duplicate},
		"response delayed":            {Action: faultnet.Delay, Delay: 50 * time.Millisecond},
		"request delayed":             {Action: faultnet.DelayRequest, Delay: 50 * time.Millisecond},
		"not enough replicas":         {Action: faultnet.Answer, Code: kerr.NotEnoughReplicas.Code},
		"not enough, but appended":    {Action: faultnet.AnswerAfter, Code: kerr.NotEnoughReplicasAfterAppend.Code},
		"timed out, but appended":     {Action: faultnet.AnswerAfter, Code: kerr.RequestTimedOut.Code},
		"not the leader":              {Action: faultnet.Answer, Code: kerr.NotLeaderForPartition.Code},
		"unknown topic":               {Action: faultnet.Answer, Code: kerr.UnknownTopicOrPartition.Code},
		"unknown topic ID":            {Action: faultnet.Answer, Code: kerr.UnknownTopicID.Code},
		"concurrent transactions":     {Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code, Times: 5},
		"cut after the broker, again": {Action: faultnet.CutAfter, Times: 4},
	} {
		for _, skip := range []int{0, 2} {
			t.Run(fmt.Sprintf("%s after %d", name, skip), func(t *testing.T) {
				each(t, func(t *testing.T, k *kit) {
					s, p := k.start(kgo.ProducerBatchMaxBytes(2048))
					f := f
					f.Key, f.Node, f.Skip = int16(kmsg.Produce), faultnet.Any, skip
					inj := k.Net.Inject(f)
					want := make([][]string, parts)
					ctx := k.Ctx()
					for round := range 2 {
						require.NoError(t, s.Begin(ctx))
						var out promised
						for i, v := range numbered(fmt.Sprintf("r%d-", round), 2000) {
							p.Produce(ctx, k.rec(i%2, v), out.promise)
							want[i%2] = append(want[i%2], v)
						}
						require.NoError(t, s.Commit(k.Ctx()))
						out.require(t, 2000, nil)
					}
					require.Positive(t, inj.Hits())
					require.Equal(t, want, k.committed())
				})
			})
		}
	}
}

// A response that permanently rejects a record fails the transaction: Commit fails without an
// EndTxn. Abort works, and so does the next transaction.
func TestRejectedRecordFailsTheTransaction(t *testing.T) {
	t.Parallel()
	for _, code := range []*kerr.Error{
		kerr.OutOfOrderSequenceNumber, kerr.InvalidProducerEpoch, kerr.InvalidTxnState, kerr.UnknownProducerID,
		kerr.TransactionAbortable, kerr.TopicAuthorizationFailed, kerr.InvalidRecord, kerr.CorruptMessage, kerr.UnknownServerError,
	} {
		t.Run(code.Message, func(t *testing.T) {
			each(t, func(t *testing.T, k *kit) {
				s, p := k.start()
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "good")).FirstErr())
				inits, epoch := k.Requests(kmsg.InitProducerID), s.ProducerEpoch()
				inj := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: code.Code, Times: faultnet.Forever})
				var bad promised
				p.Produce(k.Ctx(), k.rec(1, "bad"), bad.promise)
				err := s.Commit(k.Ctx())
				require.ErrorIs(t, err, code)
				require.True(t, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), "%v", err)
				require.NoError(t, p.Flush(k.Ctx())) // a Commit that finds the transaction failed does not flush
				bad.require(t, 1, code)
				require.Equal(t, txnsession.StateAbortableError, s.State())
				require.Positive(t, inj.Hits())
				inj.Remove()
				require.Zero(t, k.Requests(kmsg.EndTxn))
				require.Equal(t, inits, k.Requests(kmsg.InitProducerID), "the transaction is still open")

				var late promised
				p.Produce(k.Ctx(), k.rec(0, "late"), late.promise)
				require.NoError(t, s.Abort(k.Ctx()))
				require.NoError(t, p.Flush(k.Ctx()))
				late.require(t, 1, txnsession.ErrState)
				isInDoubt := code.Code == kerr.UnknownServerError.Code
				if isInDoubt && k.Kafka != nil && k.Kafka.Spec().Has(kafkatest.FencingAborts) {
					require.Greater(t, s.ProducerEpoch(), epoch)
				} else {
					require.NotZero(t, k.Requests(kmsg.EndTxn))
				}
				if !k.Backend.TV0 {
					require.Equal(t, epoch+1, s.ProducerEpoch(), "by the EndTxn alone")
				}
				k.write(p, k.rec(0, "again"), k.rec(1, "again"), k.rec(2, "again"), k.rec(3, "again"))
				require.Equal(t, [][]string{{"again"}, {"again"}, {"again"}, {"again"}}, k.committed())
			})
		})
	}
}

// A fence is fatal for the record and for the session, although the partition's leader
// only says that the epoch is old.
func TestFenced(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Needs(kafkatest.DescribeTransactions)
		s, p := k.start()
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "mine")).FirstErr())
		other, err := txnsession.New(k.nc, s.TransactionalID())
		require.NoError(t, err)
		require.NoError(t, other.Initialize(k.Ctx()))
		k.write(k.producer(other), k.rec(0, "theirs"))

		var zombie promised
		p.Produce(k.Ctx(), k.rec(0, "zombie"), zombie.promise)
		committed := s.Commit(k.Ctx())
		require.NoError(t, p.Flush(k.Ctx()))
		for call, err := range map[string]error{"Produce": zombie.errs[0], "Commit": committed, "Commit again": s.Commit(k.Ctx())} {
			require.Error(t, err, call)
			if k.Kafka != nil || !k.Backend.TV0 { // else kfake returns INVALID_TXN_STATE
				require.True(t, txnsession.IsFenced(err) && txnsession.IsFatal(err), "%s: %v", call, err)
				require.Equal(t, txnsession.StateFatalError, s.State())
			}
		}
		require.NoError(t, other.Close(k.Ctx()))
		require.Equal(t, [][]string{{"theirs"}, nil, nil, nil}, k.committed())
	})
}

// A leader says that the epoch is old, and the coordinator does not say whose it is. Then
// the transaction becomes abortable after a short while. An Abort does not wait for that.
func TestOldEpochWithoutACoordinator(t *testing.T) {
	t.Parallel()
	for _, immediately := range []bool{false, true} {
		k := newKit(t, testkit.Embedded)
		s, p := k.start()
		require.NoError(t, s.Begin(k.Ctx()))
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidProducerEpoch.Code})
		describes := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Action: faultnet.Delay, Times: faultnet.Forever})
		var out promised
		p.Produce(k.Ctx(), k.rec(0, "a"), out.promise)
		require.NoError(t, describes.WaitHits(k.Ctx(), 1))
		if !immediately {
			require.NoError(t, p.Flush(k.Ctx()))
			require.Equal(t, txnsession.StateAbortableError, s.State())
		}
		require.NoError(t, s.Abort(k.Ctx()))
		out.require(t, 1, kerr.InvalidProducerEpoch)
		require.False(t, txnsession.IsFenced(out.errs[0]), "%v", out.errs[0])
	}
}

// Close returns in time although every broker is gone, and every promise runs.
func TestCloseWithDeadBrokers(t *testing.T) {
	for name, down := range map[string]func(*faultnet.Net){
		"connections are refused": (*faultnet.Net).DownAll,
		"no broker responds":      (*faultnet.Net).BlackholeAll,
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, testkit.Embedded)
			p := k.transactional()
			require.NoError(t, p.Initialize(k.Ctx()))
			require.NoError(t, p.Begin(k.Ctx()))
			require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "a")).FirstErr())
			down(k.Net)
			var out promised
			for i := range 100 {
				p.Produce(k.Ctx(), k.rec(i%parts, "b"), out.promise)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			begun := time.Now()
			require.Error(t, p.Close(ctx))
			require.Less(t, time.Since(begun), 10*time.Second, "the context stops it, not its own limit")
			require.Eventually(t, func() bool { return p.BufferedProduceRecords() == 0 }, 10*time.Second, time.Millisecond, "promises run")
			require.Len(t, out.errs, 100)
			k.nc.Close()
		})
	}
}

// Once the netclient is closed, a record whose partition has no leader fails, and does not
// wait for one.
func TestNetclientClosedWithoutALeader(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	leaderless := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			for _, rt := range r.(*kmsg.MetadataResponse).Topics {
				for i := range rt.Partitions {
					rt.Partitions[i].Leader, rt.Partitions[i].ErrorCode = -1, kerr.LeaderNotAvailable.Code
				}
			}
		}})
	s, p := k.start()
	require.NoError(t, s.Begin(k.Ctx()))
	var out promised
	p.Produce(k.Ctx(), k.rec(0, "v"), out.promise)
	require.NoError(t, leaderless.WaitHits(k.Ctx(), leaderless.Hits()+2)) // the writer has requested metadata again
	out.require(t, 0, nil)
	k.nc.Close()
	require.ErrorIs(t, s.Commit(k.Ctx()), kgo.ErrClientClosed)
	require.NoError(t, p.Flush(k.Ctx()))
	out.require(t, 1, kgo.ErrClientClosed)
}

// All partitions of a topic on three real nodes get new leaders in each transaction. There
// are pauses: leaders that changed eleven times a second prevented Kafka 4.4 from writing
// markers for up to a minute, in which it returns CONCURRENT_TRANSACTIONS.
func TestLeadersChangeOnThreeNodes(t *testing.T) {
	threeNodes := testkit.Backend{Kafka: new(kafkatest.ThreeNodes())}
	c := kafkatest.Shared(t, *threeNodes.Kafka)
	k := newKit(t, threeNodes)
	s, p := k.start(kgo.ProducerBatchMaxBytes(4096))
	want := make([][]string, parts)
	for round := range 10 {
		require.NoError(t, s.Begin(k.Ctx()))
		moved := make(chan error, 1)
		go func() {
			var err error
			for i := 0; i < parts && err == nil; i++ {
				err = c.MoveLeader(k.Ctx(), k.Topic, int32(i), 1+(round+i)%3)
			}
			moved <- err
		}()
		var out promised
		sent := 0
		for moving := true; moving; {
			for range 100 {
				v := fmt.Sprintf("r%d-%d", round, sent)
				p.Produce(k.Ctx(), k.rec(sent%parts, v), out.promise)
				want[sent%parts] = append(want[sent%parts], v)
				sent++
			}
			require.NoError(t, p.Flush(k.Ctx()))
			select {
			case err := <-moved:
				require.NoError(t, err)
				moving = false
			default:
			}
		}
		require.NoError(t, s.Commit(k.Ctx()))
		out.require(t, sent, nil)
	}
	require.Equal(t, want, k.committed())
}

// retryHook keeps the retries of Produce.
type retryHook struct {
	mu      sync.Mutex
	retries []netclient.Retry
}

func (h *retryHook) OnRetry(r netclient.Retry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r.Key == int16(kmsg.Produce) {
		h.retries = append(h.retries, r)
	}
}

func (h *retryHook) reported() []netclient.Retry {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.retries)
}

// HookRetry is called for each Produce that is sent again, whatever the reason.
func TestHookRetry(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]faultnet.Fault{
		"not enough replicas":     {Action: faultnet.Answer, Code: kerr.NotEnoughReplicasAfterAppend.Code},
		"concurrent transactions": {Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code},
		"no response":             {Action: faultnet.CutAfter},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, testkit.Embedded)
			hook := new(retryHook)
			k.nc = k.client(netclient.WithHooks(hook))
			_, p := k.start()
			fault.Key, fault.Node, fault.Times = int16(kmsg.Produce), faultnet.Any, 3
			k.Net.Inject(fault)
			k.write(p, k.rec(0, "v"))
			// The producer does not wait for the hook.
			require.Eventually(t, func() bool { return len(hook.reported()) >= 3 }, time.Minute, time.Millisecond)
			require.Len(t, hook.reported(), 3)
			for i, r := range hook.reported() {
				require.Equal(t, i+1, r.Attempt)
				require.GreaterOrEqual(t, r.Node, int32(0))
				require.True(t, r.MaybeSent)
				if fault.Code != 0 {
					require.ErrorIs(t, r.Err, kerr.ErrorForCode(fault.Code))
					require.Positive(t, r.Backoff)
				}
			}
		})
	}
}

func TestDelayedCopyOfACommittedBatchDoesNotFailTheNextTransaction(t *testing.T) {
	eachTV0(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		k.write(p, k.rec(0, "first"))
		late := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.CutLate, Times: 1})
		k.write(p, k.rec(0, "retried"))
		k.AwaitMarkers()
		require.NoError(t, late.Deliver(k.Ctx()))
		k.write(p, k.rec(0, "next"))
		require.Equal(t, []string{"first", "retried", "next"}, k.committed()[0])
	})
}
