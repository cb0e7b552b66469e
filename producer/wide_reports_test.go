package producer_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// These tests interrupt the registration of a wide transaction. Most follow a bug report against another client.

const (
	reportID          = "wide"
	reportCoordinator = parts
)

// reportKit has a cluster in which node n leads partition n. The coordinator leads none.
type reportKit struct {
	*kit

	cluster *txntest.Cluster
	s       *txnsession.Session
	p       *producer.Producer
}

func reportRun(t *testing.T, name string, test func(k *reportKit), opts ...txntest.Opt) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := txntest.NewCluster(t, append(opts, txntest.InMemory(), txntest.NumBrokers(parts+1), txntest.SeedTopics(parts, "t"))...)
			k := &reportKit{kit: &kit{Kit: testkit.New(t, c.ListenAddrs(), "t")}, cluster: c}
			k.Dial = testkit.DialerOf(t, c.Opts())
			k.NewNet()
			for node := range int32(parts) {
				require.NoError(t, c.MoveLeader(k.Topic, node, node))
			}
			require.NoError(t, c.MoveCoordinator(reportID, reportCoordinator))
			test(k)
		})
	})
}

// begin opens a transaction in a new session.
func (k *reportKit) begin(opts ...kgo.Opt) {
	k.s = k.Session(k.client(opts...), reportID)
	k.p = k.producer(k.s)
	require.NoError(k, k.s.Initialize(k.Ctx()))
	require.NoError(k, k.s.Begin(k.Ctx()))
}

func (k *reportKit) wide(value string) (records []*kgo.Record) {
	for part := range parts {
		records = append(records, k.rec(part, value))
	}
	return records
}

// interrupt produces to all partitions, and returns when the fault has hit their registration.
func (k *reportKit) interrupt(ctx context.Context, f faultnet.Fault) (*faultnet.Injection, <-chan error) {
	f.Key, f.Node = int16(kmsg.AddPartitionsToTxn), faultnet.Any
	fault, result := k.Net.Inject(f), make(chan error, 1)
	go func() { result <- k.p.ProduceSync(ctx, k.wide("first")...).FirstErr() }()
	require.NoError(k, fault.WaitHits(k.Ctx(), 1))
	synctest.Wait()
	return fault, result
}

func (k *reportKit) sendOffsets() error {
	return k.s.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: 1}}}, txnsession.Unfenced("g"))
}

// requireNext commits another transaction, and requires that every partition has the earlier values before it.
func (k *reportKit) requireNext(earlier ...string) {
	k.Helper()
	k.write(k.p, k.wide("next")...)
	require.Equal(k, slices.Repeat([][]string{append(earlier, "next")}, parts), k.committed())
}

func TestCommitSurvivesEventDuringRegistration(t *testing.T) {
	for name, event := range map[string]func(*reportKit) error{
		"coordinator dies":  func(k *reportKit) error { return k.cluster.KillNode(reportCoordinator) }, // librdkafka #3003
		"coordinator moves": func(k *reportKit) error { return k.cluster.MoveCoordinator(reportID, 0) },
		"leader dies":       func(k *reportKit) error { return k.cluster.KillNode(1) },
		"leader moves":      func(k *reportKit) error { return k.cluster.MoveLeader(k.Topic, 1, 2) },
		"offsets are sent":  (*reportKit).sendOffsets,                               // Redpanda #6284
		"no response":       func(k *reportKit) error { return k.p.Flush(k.Ctx()) }, // Redpanda #24468
		"topic is recreated": func(k *reportKit) error { // Redpanda #3544
			admin := kadm.NewClient(k.Kgo())
			_, err := admin.DeleteTopic(k.Ctx(), k.Topic)
			require.NoError(k, err)
			_, err = admin.CreateTopic(k.Ctx(), parts, 1, nil, k.Topic)
			return err
		},
	} {
		for _, action := range []faultnet.Action{faultnet.DelayRequest, faultnet.Delay} {
			reportRun(t, name+"/"+action.String(), func(k *reportKit) {
				k.begin()
				held, result := k.interrupt(k.Ctx(), faultnet.Fault{Action: action})
				require.NoError(k, event(k))
				held.Remove()
				require.NoError(k, k.s.Commit(k.Ctx()))
				require.NoError(k, <-result)
				k.requireNext("first")
			})
		}
	}
}

func TestTransactionEndsDuringRegistration(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.DelayRequest, faultnet.Delay} {
		hold := faultnet.Fault{Action: action}
		reportRun(t, "Abort/"+action.String(), func(k *reportKit) { // KAFKA-5251
			k.begin()
			held, result := k.interrupt(k.Ctx(), hold)
			time.AfterFunc(100*time.Millisecond, held.Remove) // EndTxn is behind it on the connection
			require.NoError(k, k.s.Abort(k.Within(time.Second)))
			require.ErrorIs(k, <-result, kgo.ErrAborting)
			require.Zero(k, k.Requests(kmsg.Produce))
			k.requireNext()
		})
		reportRun(t, "Close/"+action.String(), func(k *reportKit) {
			k.begin()
			held, result := k.interrupt(k.Ctx(), hold)
			time.AfterFunc(100*time.Millisecond, held.Remove) // EndTxn is behind it on the connection
			require.NoError(k, k.s.Close(k.Within(time.Second)))
			require.Error(k, <-result)
		})
		reportRun(t, "records expire/"+action.String(), func(k *reportKit) { // KAFKA-5385
			k.begin()
			_, result := k.interrupt(k.Within(time.Second), hold)
			require.ErrorIs(k, <-result, context.DeadlineExceeded)
			require.Error(k, k.s.Commit(k.Ctx()))
			require.NoError(k, k.s.Abort(k.Ctx()))
			k.requireNext()
		})
		reportRun(t, "takeover/"+action.String(), func(k *reportKit) { // KAFKA-9605
			k.begin()
			held, result := k.interrupt(k.Ctx(), hold)
			successor := k.Session(k.client(), reportID)
			require.NoError(k, successor.Initialize(k.Ctx()))
			held.Remove()
			require.Error(k, <-result)
			require.Error(k, k.s.Commit(k.Ctx()))
			k.p = k.producer(successor)
			k.requireNext()
		})
	}
}

// KAFKA-14053 describes this for a Produce.
func TestRegistrationAfterAbortOpensNoTransaction(t *testing.T) {
	reportRun(t, "CutLate", func(k *reportKit) {
		k.begin()
		unsent := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Refuse})
		late, result := k.interrupt(k.Ctx(), faultnet.Fault{Action: faultnet.CutLate})
		require.NoError(k, k.s.Abort(k.Ctx()))
		require.Error(k, <-result)
		unsent.Remove()
		late.Remove()
		synctest.Wait()
		described, err := kadm.NewClient(k.Kgo()).DescribeTransactions(k.Ctx(), reportID)
		require.NoError(k, err)
		require.NotEqual(k, "Ongoing", described[reportID].State)
		k.requireNext()
	})
}

// See sarama #2859 and #2915, and KAFKA-5322.
func TestRegistrationIsNotRetriedForever(t *testing.T) {
	for _, code := range []*kerr.Error{kerr.ConcurrentTransactions, kerr.OperationNotAttempted, kerr.CoordinatorNotAvailable} {
		reportRun(t, code.Message, func(k *reportKit) {
			k.begin()
			_, result := k.interrupt(k.Ctx(), faultnet.Fault{Times: faultnet.Forever, Action: faultnet.Answer, Code: code.Code})
			require.NoError(k, <-result)
			require.NoError(k, k.s.Commit(k.Ctx()))
			k.requireNext("first")
		})
	}
}

// Each retry is verified with the coordinator, but must not keep postponing the next step.
func TestRetriesOfRegisteredPartitionDoNotStarveNewOne(t *testing.T) {
	reportRun(t, "short backoff", func(k *reportKit) {
		k.begin(kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }))
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.AddPartitionsToTxn), Node: faultnet.Any, Action: faultnet.Delay, Delay: 40 * time.Millisecond})
		rejected := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 0, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.NotEnoughReplicas.Code})
		go k.p.ProduceSync(k.Ctx(), k.rec(0, "stuck"), k.rec(1, "healthy"))
		require.NoError(k, rejected.WaitHits(k.Ctx(), 2))
		require.NoError(k, k.p.ProduceSync(k.Within(5*time.Second), k.rec(2, "new")).FirstErr())
	})
}

func TestFutileRegistrationsBackOff(t *testing.T) {
	for name, f := range map[string]faultnet.Fault{
		"slow leaders":     {Key: int16(kmsg.ListOffsets), Action: faultnet.Delay, Delay: time.Second},
		"busy coordinator": {Key: int16(kmsg.AddPartitionsToTxn), Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code},
	} {
		reportRun(t, name, func(k *reportKit) {
			k.begin()
			require.NoError(k, k.s.Abort(k.Ctx()))
			f.Node, f.Times = faultnet.Any, faultnet.Forever
			fault := k.Net.Inject(f)
			const transactions = 10
			delayed := 0
			for range transactions {
				before := fault.Hits()
				k.write(k.p, k.wide("v")...)
				if fault.Hits() > before {
					delayed++
				}
				time.Sleep(1500 * time.Millisecond) // the bubble's clock
			}
			require.Positive(k, delayed)
			require.Less(k, delayed, transactions)
		})
	}
}
