package txnsession_test

import (
	"context"
	"strings"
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
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestCommitIsVisibleAndAbortIsNot(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "a")
		id, epoch := s.ProducerID(), s.ProducerEpoch()
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, txnsession.StateReady, s.State())
		require.Equal(t, id, s.ProducerID())
		if !k.old {
			epoch++
		}
		require.Equal(t, epoch, s.ProducerEpoch())
		require.Equal(t, []string{"a"}, k.committed())

		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, w.write(0, "b"))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed())
		require.Equal(t, []txnsession.Verdict{txnsession.Committed, txnsession.Aborted}, w.settled)
		require.Equal(t, 2, k.Requests(kmsg.EndTxn))
	})
}

// The coordinator would reject EndTxn for a transaction that was never registered.
func TestTransactionsWithoutWorkSendNothing(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		w := k.writer(s)
		for name, end := range map[string]func() error{
			"commit":          func() error { return s.Commit(k.Ctx()) },
			"abort":           func() error { return s.Abort(k.Ctx()) },
			"no offsets":      func() error { return endAfter(k, s, s.SendOffsets(k.Ctx(), k.offsets(), txnsession.Unfenced("g"))) },
			"no partitions":   func() error { return endAfter(k, s, s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: nil})) },
			"prepare, resume": func() error { return prepareEmpty(k, s) },
		} {
			require.NoError(t, s.Begin(k.Ctx()))
			_, err := s.Enlist(w, txnsession.PhaseSend)
			require.NoError(t, err)
			require.NoError(t, end(), name)
			require.Equal(t, txnsession.Nothing, w.settled[len(w.settled)-1], name)
		}
		require.Zero(t, k.Requests(kmsg.EndTxn))
		k.commitNext(s, "r")
		require.Equal(t, []string{"r"}, k.committed())
	})
}

func endAfter(k *kit, s *txnsession.Session, err error) error {
	require.NoError(k, err)
	return s.Commit(k.Ctx())
}

func prepareEmpty(k *kit, s *txnsession.Session) error {
	p, err := s.Prepare(k.Ctx())
	require.NoError(k, err)
	require.True(k, p.Empty)
	r := k.resume(p)
	verdict, _ := k.outcome(r)
	require.Equal(k, txnsession.Nothing, verdict)
	require.NoError(k, r.Commit(k.Ctx()))
	return s.Commit(k.Ctx())
}

// A leader adds its partition to the transaction before it looks at the records. So EndTxn is
// sent although no Produce has succeeded.
func TestAbortAfterARejectedRecord(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		w := k.writer(s)
		epoch := s.ProducerEpoch()
		require.NoError(t, s.Begin(k.Ctx()))
		txn, err := s.Enlist(w, txnsession.PhaseSend)
		require.NoError(t, err)
		_, err = txn.Own(k.Ctx(), k.Topic, [16]byte{}, 0)
		require.NoError(t, err)
		// Some clusters reject a first batch that does not begin at 0. On others its response
		// counts as lost.
		_, _ = k.produce(k.Ctx(), s.TransactionalID(), txn, 0, 7, "x")
		txn.Fail(&txnsession.Error{Op: "produce", Err: kerr.InvalidRecord})
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, 1, k.Requests(kmsg.EndTxn))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, w.write(0, "ok"))
		require.Equal(t, epoch+1, w.txn.ProducerEpoch(), "by EndTxn, or by the Initialize required before TV2")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"ok"}, k.committed())
	})
}

// Invariant 6: before TV2 all transactions have the same epoch. A copy of an
// EndTxn that is still in flight would commit the next transaction, and a late Produce
// could arrive after the marker. So the epoch is bumped before the next transaction.
func TestTV0BumpsTheEpochAfterNoResponse(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "a")
		epoch := s.ProducerEpoch()
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.Equal(t, epoch, s.ProducerEpoch())
		require.NoError(t, w.write(0, "b"))
		cut := k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, 1, cut.Hits())

		require.NoError(t, s.Begin(k.Ctx()))
		require.Equal(t, epoch+1, s.ProducerEpoch())
		require.NoError(t, w.write(0, "c"))
		w.txn.Fail(&txnsession.Error{Op: "produce", MaybeSent: true, Err: kgo.ErrRecordTimeout})
		require.NoError(t, s.Abort(k.Ctx()))
		k.commitNext(s, "d")
		require.Equal(t, epoch+2, s.ProducerEpoch())
		require.Equal(t, []string{"a", "b", "d"}, k.committed())
	})
}

// Invariant 8: the finalized feature decides the transaction version, not the API
// versions that the broker offers. After an upgrade the next transaction uses TV2.
func TestTxnVersionFollowsTheFinalizedFeature(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		version := func() int16 {
			log := k.Net.Log()
			for i := len(log) - 1; ; i-- {
				if log[i].Key == int16(kmsg.EndTxn) {
					return log[i].Version
				}
			}
		}
		epoch := s.ProducerEpoch()
		k.commitNext(s, "a")
		require.Equal(t, int16(4), version())
		require.Equal(t, epoch, s.ProducerEpoch(), "the epoch is not bumped before TV2")

		setTransactionVersion(t, k.raw, 2)

		inits := k.Requests(kmsg.InitProducerID)
		k.commitNext(s, "b")
		k.commitNext(s, "c")
		require.Equal(t, 1, k.Requests(kmsg.InitProducerID)-inits, "one Initialize at the switch")
		require.Equal(t, int16(5), version())
		require.Equal(t, []string{"a", "b", "c"}, k.committed())
	})
}

// After the last epoch EndTxn returns a new producer ID, even if the first response is
// lost. Its sequence numbers begin at 0.
func TestCommitAtTheLastEpoch(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{false, true} {
		onTV2(t, func(t *testing.T, k *kit) {
			require.NoError(t, k.cluster.SetEpoch("id", 32765))
			s, w := k.open("id", "a")
			id := s.ProducerID()
			require.Equal(t, int16(32766), s.ProducerEpoch())
			if lost {
				k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
			}
			require.NoError(t, s.Commit(k.Ctx()))
			require.NotEqual(t, id, s.ProducerID())
			require.Zero(t, s.ProducerEpoch())
			require.NoError(t, s.Begin(k.Ctx()))
			txn, err := s.Enlist(w, txnsession.PhaseSend)
			require.NoError(t, err)
			seq, err := txn.Own(k.Ctx(), k.Topic, [16]byte{}, 0)
			require.NoError(t, err)
			require.Zero(t, seq)
			require.NoError(t, w.write(0, "b"))
			require.NoError(t, s.Commit(k.Ctx()))
			require.Equal(t, []string{"a", "b"}, k.committed())
		})
	}
}

func TestOwnConnection(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.nc = k.client(netclient.CoordinatorLanes(1))
		shared, _ := k.open("shared", "a")
		own, _ := k.open("own", "b", txnsession.OwnConnection())
		require.NoError(t, shared.Commit(k.Ctx()))
		require.NoError(t, own.Commit(k.Ctx()))
		conns := make(map[uint64]bool)
		for _, r := range k.Net.Log() {
			if r.Key == int16(kmsg.EndTxn) {
				conns[r.Conn] = true
			}
		}
		require.Len(t, conns, 2)
		require.NoError(t, own.Close(k.Ctx()))
		require.NoError(t, shared.Begin(k.Ctx()))
	})
}

// A session on a closed netclient ends as after a lost connection.
func TestClosedNetclient(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		k.nc.Close()
		err := s.Commit(k.Ctx())
		require.ErrorIs(t, err, kgo.ErrClientClosed)
		require.True(t, txnsession.IsFatal(err) && txnsession.IsNotCommitted(err), "%v", err)
		require.NoError(t, s.Close(k.Ctx()))
	})
}

// connect is a snippet of docs/transactions.md.
func connect(brokers []string) (*netclient.Client, error) {
	nc, err := netclient.New(
		kgo.SeedBrokers(brokers...),
		kgo.ClientID("orders"),
		// TLS, SASL, logger, hooks, timeouts: kgo's options
	)
	return nc, err
}

// setUp is a snippet of docs/transactions.md.
func setUp(ctx context.Context, nc *netclient.Client) (*txnsession.Session, *producer.Producer, error) {
	session, err := txnsession.New(nc, "orders-0")
	if err != nil {
		return nil, nil, err
	}
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return nil, nil, err
	}
	return session, orders, session.Initialize(ctx)
}

// writeAll is a snippet of docs/transactions.md.
func writeAll(ctx context.Context, session *txnsession.Session, orders *producer.Producer, records []*kgo.Record) error {
	if err := session.Begin(ctx); err != nil {
		return err
	}
	for _, r := range records {
		orders.Produce(ctx, r, nil) // Commit reports records that could not be written
	}
	return session.Commit(ctx)
}

func TestConnectAndWrite(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders"))
	nc, err := connect(cluster.ListenAddrs())
	require.NoError(t, err)
	defer nc.Close()
	session, orders, err := setUp(t.Context(), nc)
	require.NoError(t, err)
	defer session.Close(t.Context())
	defer orders.Close(t.Context())
	require.NoError(t, writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("tea"), kgo.StringRecord("cake")}))

	err = writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("milk"), {Value: make([]byte, 2<<20)}})
	require.ErrorIs(t, err, kerr.MessageTooLarge, "Commit reports a failed record")
	require.NoError(t, session.Abort(t.Context()))
	(&bubble.Env{T: t, Cluster: cluster, Client: nc}).RequireCommitted("orders", "tea", "cake")
}

func TestRecordOutsideBeginAndCommitFailsTheNextBeginOrClose(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session, orders, err := setUp(t.Context(), e.Client)
		require.NoError(t, err)
		defer orders.Close(t.Context())
		tea := []*kgo.Record{kgo.StringRecord("tea")}
		orders.Produce(t.Context(), kgo.StringRecord("early"), nil)
		require.ErrorIs(t, writeAll(t.Context(), session, orders, tea), txnsession.ErrState)
		require.NoError(t, writeAll(t.Context(), session, orders, tea))
		orders.Produce(t.Context(), kgo.StringRecord("late"), nil)
		require.ErrorIs(t, session.Close(t.Context()), txnsession.ErrState)
		e.RequireOrders("tea")
	})
}

// For 10 s, each broker responds like one that has just started with ZooKeeper.
// docs/reference/kafka-bugs.md advises more retries for an unknown topic.
func TestUnknownTopicRetriesLetAProducerOutlastARestart(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.Cluster.Opts())))
		defer network.Close()
		nc, err := e.Cluster.NewClient(kgo.Dialer(network.Dial))
		require.NoError(t, err)
		defer nc.Close()
		session := (&bubble.Env{T: t, Cluster: e.Cluster, Client: nc}).Initialized("orders-0")
		defer session.Close(t.Context())
		p, err := producer.New(session, bubble.IfFollowed(isFollowed, []kgo.ProducerOpt{kgo.UnknownTopicRetries(30)}, nil)...)
		require.NoError(t, err)
		defer p.Close(t.Context())
		starting := network.Inject(faultnet.Fault{
			Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				metadata := resp.(*kmsg.MetadataResponse)
				for i, topic := range metadata.Topics {
					metadata.Topics[i] = kmsg.MetadataResponseTopic{Topic: topic.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
				}
			},
		})
		started := time.AfterFunc(10*time.Second, starting.Remove)
		defer started.Stop()

		err = writeAll(t.Context(), session, p, []*kgo.Record{bubble.Order("tea")})
		require.ErrorIs(t, err, bubble.IfFollowed[error](isFollowed, nil, kerr.UnknownTopicOrPartition))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}

// docs/transactions.md advises consuming with read_committed.
func TestOnlyReadCommittedHidesAbortedAndPreparedRecords(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("orders-0")
		e.Begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("committed")
		crashAfterPrepare(e, "prepared")
		level := bubble.IfFollowed(isFollowed, kgo.ReadCommitted(), kgo.ReadUncommitted())
		consumer, err := kgo.NewClient(append(e.Cluster.Opts(), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(level))...)
		require.NoError(t, err)
		defer consumer.Close()
		require.Equal(t, bubble.IfFollowed(isFollowed, "committed", "aborted committed prepared"), polledValues(e, consumer))
	})
}

// polledValues returns the values that consumer gets within 10 s, separated by spaces.
func polledValues(e *bubble.Env, consumer *kgo.Client) string {
	var values []string
	for ctx := e.Within(10 * time.Second); ctx.Err() == nil; {
		consumer.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
	}
	return strings.Join(values, " ")
}
