package doctest_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// claimingMember returns a member of the billing group, which it sets up.
func (e *env) claimingMember(opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	require.NoError(e.t, setUpGroup(e.t.Context(), e.nc, "shared-billing"))
	consumer, err := shareconsumer.New(e.nc, "shared-billing", append(opts, shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))...)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = consumer.Close(context.Background()) }) // may report a lost lock
	return consumer
}

// stageNextOrder begins a transaction with the member's next order and its bill.
func (e *env) stageNextOrder(consumer *shareconsumer.Consumer, session *txnsession.Session) *shareconsumer.Record {
	batch, err := consumer.Poll(e.timeout(time.Minute), 1)
	require.NoError(e.t, err)
	require.Len(e.t, batch.Records, 1)
	bills := e.begin(session)
	require.NoError(e.t, consumer.AcknowledgeTransactionally(e.t.Context(), session, shareconsumer.Accept(batch.Records...)...))
	bills.Produce(e.t.Context(), &kgo.Record{Topic: "bills", Value: batch.Records[0].Value}, nil)
	return batch.Records[0]
}

// valuesSeenAt returns what a consumer with this isolation level gets from a topic within a second.
func (e *env) valuesSeenAt(level kgo.IsolationLevel, topic string) (values []string) {
	reader, err := kgo.NewClient(append(e.cluster.Opts(), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(level))...)
	require.NoError(e.t, err)
	defer reader.Close()
	for ctx := e.timeout(time.Second); ctx.Err() == nil; {
		reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
	}
	return values
}

func TestShareGroupWithoutItsSetupSkipsEarlierOrdersAndDeliversAbortedOnes(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("earlier")
		if isFollowed {
			require.NoError(t, setUpGroup(t.Context(), e.nc, "notifications"))
		}
		var handled []string
		consume := func() {
			require.NoError(t, consumeShared(e.timeout(15*time.Second), e.nc, func(_ context.Context, r *shareconsumer.Record) error {
				handled = append(handled, string(r.Value))
				return nil
			}))
		}
		consume()
		till := e.initialized("till")
		e.begin(till, "aborted")
		require.NoError(t, till.Abort(t.Context()))
		e.write("later")
		consume()
		require.Equal(t, ifFollowed(isFollowed, []string{"earlier", "later"}, []string{"aborted", "later"}), handled)
	})
}

func TestOnlyReadCommittedHidesTheBillOfAKilledShareWorker(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		e.killAt(e.cut(kmsg.EndTxn, txntest.CutBefore), shareWorker)
		require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc))
		require.Equal(t, []string{"tea"}, e.valuesSeenAt(kgo.ReadCommitted(), "bills"))
		require.Equal(t, []string{"tea", "tea"}, e.valuesSeenAt(kgo.ReadUncommitted(), "bills"))
	})
}

func TestShareWorkerAbortsItsPredecessorsTransactionOnlyWithTheSameID(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		e.killAt(e.cut(kmsg.EndTxn, txntest.CutBefore), shareWorker)
		require.NoError(t, runWorker(e.timeout(5*time.Second), e.nc, ifFollowed(isFollowed, "biller-0", "biller-1"), billOrder))
		e.requireOpen(ifFollowed(isFollowed, nil, []string{"biller-0"})...)
	})
}

func TestSecondShareWorkerFencesTheFirstUnlessItHasItsOwnID(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		err := runWorker(e.timeout(20*time.Second), e.nc, "biller-0", func(r *shareconsumer.Record) (*kgo.Record, error) {
			require.NoError(t, runWorker(e.timeout(5*time.Second), e.nc, ifFollowed(isFollowed, "biller-1", "biller-0"), billOrder))
			return billOrder(r)
		})
		require.Equal(t, !isFollowed, txnsession.IsFenced(err), "%v", err)
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
	})
}

func TestShareWorkerPassesABadOrderOnlyIfItGetsADeadLetter(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("", "tea")
		require.NoError(t, runWorker(e.timeout(time.Minute), e.nc, "biller-0", func(r *shareconsumer.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 && !isFollowed {
				return nil, errBadOrder
			}
			return billOrder(r)
		}))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
		e.requireCommitted("bad-orders", ifFollowed(isFollowed, []string{""}, nil)...)
	})
}

func TestCommitToALeaderlessPartitionOutlastsTheLocksWithoutADeliveryTimeout(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		restore, err := e.cluster.TakeOffline("bills", 0)
		require.NoError(t, err)
		defer restore()
		consumer, session := e.claimingMember(shareconsumer.AutoRenew()), e.initialized("biller-0")
		bills, err := producer.New(session, ifFollowed(isFollowed, []kgo.ProducerOpt{kgo.RecordDeliveryTimeout(10 * time.Second)}, nil)...)
		require.NoError(t, err)
		batch, err := consumer.Poll(t.Context(), 1)
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		require.NoError(t, consumer.AcknowledgeTransactionally(t.Context(), session, shareconsumer.Accept(batch.Records...)...))
		bills.Produce(t.Context(), &kgo.Record{Topic: "bills"}, nil)
		require.Error(t, session.Commit(e.timeout(2*time.Minute)))
		require.NoError(t, session.Abort(t.Context()))
		batch, err = consumer.Poll(e.timeout(time.Minute), 1)
		require.NoError(t, err)
		require.EqualValues(t, ifFollowed(isFollowed, 1, 2), batch.Records[0].DeliveryCount())
	})
}

func TestSlowWorkAfterAShareAcknowledgementNeedsALongerTransactionTimeout(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		session := e.initialized("biller-0", ifFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(2 * time.Minute)}, nil)...)
		e.stageNextOrder(e.claimingMember(shareconsumer.AutoRenew()), session)
		time.Sleep(90 * time.Second) // the bubble's clock
		err := session.Commit(t.Context())
		require.Equal(t, isFollowed, err == nil, "%v", err)
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
	})
}

// The committer takes 45 s, and then aborts.
func TestPreparedOrderUsesADeliveryWithoutAutoRenewOrIfItIsReleased(t *testing.T) {
	renew := []shareconsumer.Opt{shareconsumer.AutoRenew()}
	for name, c := range map[string]struct {
		opts       []shareconsumer.Opt
		closes     bool // the writer's session, after which the consumer renews even without AutoRenew
		isReleased bool
		delivery   int32
	}{
		"as advised":          {opts: renew, delivery: 1},
		"without AutoRenew":   {delivery: 2},
		"closed":              {opts: renew, closes: true, delivery: 1},
		"closed and released": {opts: renew, closes: true, isReleased: true, delivery: 2},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				consumer, session := e.claimingMember(c.opts...), e.initialized("writer", txnsession.TransactionTimeout(10*time.Minute))
				order := e.stageNextOrder(consumer, session)
				txn, err := session.Prepare(t.Context())
				require.NoError(t, err)
				if c.closes {
					require.NoError(t, session.Close(t.Context()))
				}
				if c.isReleased {
					order.Ack(kgo.AckRelease)
				}
				time.Sleep(45 * time.Second) // the bubble's clock
				committer, err := txnsession.ResumePrepared(e.nc, txn)
				require.NoError(t, err)
				defer committer.Close(t.Context())
				require.NoError(t, committer.Abort(t.Context()))
				if !c.closes {
					_, err = session.Complete(t.Context(), txnsession.PreparedTxn{})
					require.NoError(t, err)
				}
				batch, err := consumer.Poll(e.timeout(time.Minute), 1)
				require.NoError(t, err)
				require.Equal(t, c.delivery, batch.Records[0].DeliveryCount())
			})
		})
	}
}

func TestForeignRecordInAClaimLogStopsItsWorkers(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		require.NoError(t, shareWorker(e.timeout(10*time.Second), e.nc))
		if !isFollowed {
			e.produce(&kgo.Record{Topic: "ktxn-claims", Key: []byte("shared-billing"), Value: []byte("hello")})
		}
		e.write("cake")
		err := shareWorker(e.timeout(20*time.Second), e.nc)
		require.Equal(t, !isFollowed, needsOperator(err), "%v", err)
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea", "cake"}, []string{"tea"})...)
	})
}

// insertOnlyStore rejects a transaction that it has been given before, as a plain INSERT does.
type insertOnlyStore struct {
	*sharedStore

	given []string
}

func (s *insertOnlyStore) Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error {
	if slices.Contains(s.given, txn.String()) {
		return errors.New("duplicate key")
	}
	s.given = append(s.given, txn.String())
	return s.sharedStore.Save(ctx, batchID, txn)
}

// The first Save loses its response, and no committer deletes the transaction.
func TestHandOffWorkerStallsIfSaveRejectsARepeatedTransaction(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := &sharedStore{lostResponses: 1}
		e.write("tea")
		time.AfterFunc(10*time.Second, func() { e.write("cake") })
		worker := handOffWorker(ifFollowed[store](isFollowed, db, &insertOnlyStore{sharedStore: db}), "biller-a")
		require.NoError(t, worker(e.timeout(time.Minute), e.nc))
		require.Len(t, db.texts.pending, ifFollowed(isFollowed, 2, 1))
	})
}

// The store is down, so each start aborts the prepared transaction of the one before.
func TestRestartsOfAHandOffWorkerDuringAnOutageDropItsOrders(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := &sharedStore{readOnlyUntil: time.Now().Add(70 * time.Second)}
		e.write("tea")
		for range ifFollowed(isFollowed, 0, 5) {
			require.NoError(t, handOffWorker(db, "biller-a")(e.timeout(10*time.Second), e.nc))
		}
		e.handOffAndCommit(db, "biller-a", time.Second)
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
	})
}

func TestSecondHandOffWorkerFencesTheFirstUnlessItHasItsOwnName(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := new(sharedStore)
		var second sync.WaitGroup
		defer second.Wait()
		second.Go(func() {
			time.Sleep(5 * time.Second) // the bubble's clock
			assert.NoError(t, handOffWorker(db, ifFollowed(isFollowed, "biller-b", "biller-a"))(e.timeout(5*time.Second), e.nc))
			e.write("tea")
		})
		err := handOffWorker(db, "biller-a")(e.timeout(time.Minute), e.nc)
		require.Equal(t, !isFollowed, txnsession.IsFenced(err), "%v", err)
		require.Len(t, db.texts.pending, ifFollowed(isFollowed, 1, 0))
	})
}

func TestSinkThatKeepsItsBufferAfterAFailedFlushWritesItTwice(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		var buffer []*shareconsumer.Record
		flushes := 0
		task := new(flushingTask)
		task.put = func(_ context.Context, _ sharesink.TaskContext, orders []*shareconsumer.Record) error {
			buffer = append(buffer, orders...)
			return nil
		}
		task.flush = func(ctx context.Context, tc sharesink.TaskContext) error {
			if flushes++; flushes == 1 {
				buffer = ifFollowed(isFollowed, nil, buffer)
				return sharesink.Retriable(errDown)
			}
			produceInvoices(ctx, tc, buffer...)
			buffer = nil
			return nil
		}
		require.NoError(t, sinkOf(exactlyOnceSink(), task)(e.timeout(20*time.Second), e.nc))
		e.requireCommitted("invoices", ifFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}

// The worker loses its lock while it stores the order.
func TestSinkStoresARedeliveredOrderOnceOnlyWithAnUpsert(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		var rows []int64
		loseLock := sync.OnceFunc(func() { e.cluster.LoseShareState("invoices") })
		table := &orderTable{insert: func(_ context.Context, orders ...*shareconsumer.Record) error {
			loseLock()
			for _, order := range orders {
				if !isFollowed || !slices.Contains(rows, order.Offset) {
					rows = append(rows, order.Offset)
				}
			}
			return nil
		}}
		require.NoError(t, sinkOf(sharesink.Config{}, table)(e.timeout(time.Minute), e.nc))
		require.Len(t, rows, ifFollowed(isFollowed, 1, 2))
	})
}
