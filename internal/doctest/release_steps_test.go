package doctest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Upgrade steps of docs/releases that no other page's test runs.

func TestAbortWithdrawsARecordButCancelingItsContextDoesNot(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("writer")
		for value, end := range map[string]func(context.Context) error{"aborted": session.Abort, "only canceled": session.Commit} {
			ctx, cancel := context.WithCancel(t.Context())
			e.begin(session).Produce(ctx, &kgo.Record{Topic: "orders", Value: []byte(value)}, nil)
			cancel()
			require.NoError(t, end(t.Context()))
		}
		e.requireCommitted("orders", "only canceled")
	})
}

func TestAReusedRecordKeepsItsFirstDeadlineUnlessItsContextIsCleared(t *testing.T) {
	for _, isCleared := range []bool{true, false} {
		withCluster(t, func(t *testing.T, e *env) {
			session := e.initialized("writer")
			r := &kgo.Record{Topic: "orders", Value: []byte("tea")}
			require.NoError(t, e.begin(session).ProduceSync(e.timeout(time.Second), r).FirstErr())
			require.NoError(t, session.Commit(t.Context()))

			if isCleared {
				r.Context = nil
			}
			restore, err := e.cluster.TakeOffline("payments", 0)
			require.NoError(t, err)
			time.AfterFunc(10*time.Second, restore)
			r.Topic = "payments"
			e.begin(session).Produce(t.Context(), r, nil)
			err = session.Commit(t.Context())
			if isCleared {
				require.NoError(t, err)
				e.requireCommitted("payments", "tea")
			} else {
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.True(t, txnsession.IsAbortable(err), "%v", err)
			}
		})
	}
}

func TestRemovingAtEndSkipsNoRecordOfAnAddedPartition(t *testing.T) {
	atEnd := kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd())
	for _, c := range []struct {
		later []kgo.Opt
		want  map[string]int
	}{
		{nil, map[string]int{"new": 1}},
		{[]kgo.Opt{atEnd}, map[string]int{}},
	} {
		withCluster(t, func(t *testing.T, e *env) {
			s := newTally(e)
			seen := make(map[string]int)
			run := func(opts ...kgo.Opt) {
				loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("copy", []string{s.input}, opts...),
					txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
						seen[string(r.Key)]++
						return nil
					}))
				require.NoError(t, err)
				require.NoError(t, loop.Run(e.timeout(10*time.Second)))
			}
			s.click(0, "old")
			run(atEnd)
			added, err := s.admin().CreatePartitions(t.Context(), 1, s.input)
			require.NoError(t, err)
			require.NoError(t, added.Error())
			s.put(&kgo.Record{Topic: s.input, Partition: 1, Key: []byte("new")})
			run(c.later...)
			require.Equal(t, c.want, seen)
		}, txntest.SeedTopics(1, "clicks"))
	}
}

func TestIDOfAWriterThatOnlyPreparesEmptyTransactionsExpires(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("idle")
		for range 20 {
			require.NoError(t, session.Begin(t.Context()))
			_, err := session.Prepare(t.Context())
			require.NoError(t, err)
			require.NoError(t, session.Commit(t.Context()))
			time.Sleep(5 * time.Second) // the bubble's clock
		}
		described, err := kadm.NewClient(e.nc.KgoClient()).DescribeTransactions(t.Context(), "idle")
		require.NoError(t, err)
		require.ErrorIs(t, described["idle"].Err, kerr.TransactionalIDNotFound)

		out, err := producer.For(session)
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		out.Produce(t.Context(), &kgo.Record{Topic: "orders"}, nil)
		err = session.Commit(t.Context())
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
	}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"})))
}
