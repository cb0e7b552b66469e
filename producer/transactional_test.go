package producer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// transactional returns a producer with a session of its own.
func (k *kit) transactional(opts ...kgo.ProducerOpt) *producer.Producer {
	k.Helper()
	p, err := producer.NewTransactional(k.nc, k.id(), append([]kgo.ProducerOpt{
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		producer.SessionOpts(txnsession.TransactionTimeout(30 * time.Second)),
	}, opts...)...)
	require.NoError(k, err)
	k.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = p.Close(ctx)
	})
	return p
}

func TestProducerWithItsOwnSession(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.transactional()
		require.NoError(t, p.Initialize(k.Ctx()))
		require.NoError(t, p.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "committed")).FirstErr())
		require.NoError(t, p.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: 1}}}, txnsession.Unfenced(k.id())))
		require.NoError(t, p.Commit(k.Ctx()))
		require.NoError(t, p.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "aborted")).FirstErr())
		require.NoError(t, p.Abort(k.Ctx()))
		require.NoError(t, p.Begin(k.Ctx()))
		p.Produce(k.Ctx(), k.rec(1, "prepared"), nil)
		prepared, err := p.Prepare(k.Ctx())
		require.NoError(t, err)
		require.Equal(t, txnsession.StatePrepared, p.TransactionSession().State())
		v, err := p.Complete(k.Ctx(), prepared)
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, v)
		require.NoError(t, p.Close(k.Ctx()))
		require.NoError(t, p.Close(k.Ctx()))
		require.Equal(t, txnsession.StateClosed, p.TransactionSession().State())
		require.ErrorIs(t, p.ProduceSync(k.Ctx(), k.rec(0, "late")).FirstErr(), txnsession.ErrClosed)
		require.Equal(t, [][]string{{"committed"}, {"prepared"}, nil, nil}, k.committed())
	})
}

// Close during a transaction aborts it, and runs every promise.
func TestCloseDuringATransaction(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.transactional(kgo.ManualFlushing())
		require.NoError(t, p.Initialize(k.Ctx()))
		require.NoError(t, p.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "a")).FirstErr())
		var out promised
		p.Produce(k.Ctx(), k.rec(0, "b"), out.promise)
		require.NoError(t, p.Close(k.Ctx()))
		out.require(t, 1, txnsession.ErrClosed)
		require.Equal(t, make([][]string, parts), k.committed())
	})
}

// The methods for transactions are rejected if the producer does not own its session.
func TestProducerOfAnotherSession(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	s, p := k.start()
	require.Same(t, s, p.TransactionSession())
	_, prepareErr := p.Prepare(k.Ctx())
	_, completeErr := p.Complete(k.Ctx(), txnsession.PreparedTxn{})
	for _, err := range []error{
		p.Initialize(k.Ctx()), p.Begin(k.Ctx()), p.Commit(k.Ctx()), p.Abort(k.Ctx()),
		p.SendOffsets(k.Ctx(), nil, txnsession.GroupMetadata{}), prepareErr, completeErr,
	} {
		require.ErrorIs(t, err, txnsession.ErrState)
		var e *txnsession.Error
		require.ErrorAs(t, err, &e)
	}
	require.Equal(t, txnsession.StateReady, s.State())
	require.NoError(t, p.Close(k.Ctx()))
	require.Equal(t, txnsession.StateReady, s.State(), "it stays open")
}

// Several producers of a session write to the same partitions, and each can be closed
// without the others.
func TestSeveralProducersOfASession(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, a := k.start()
		b := k.producer(s, kgo.DefaultProduceTopic(k.Topic))
		require.NoError(t, s.Begin(k.Ctx()))
		var out promised
		for _, v := range numbered("v", 500) {
			a.Produce(k.Ctx(), k.rec(0, "a"+v), out.promise)
			b.Produce(k.Ctx(), &kgo.Record{Value: []byte("b" + v)}, out.promise)
		}
		require.NoError(t, a.Flush(k.Ctx()))
		require.Zero(t, b.BufferedProduceRecords())
		require.Zero(t, b.BufferedProduceBytes())
		require.NoError(t, a.Close(k.Ctx()))
		require.ErrorIs(t, a.ProduceSync(k.Ctx(), k.rec(0, "late")).FirstErr(), txnsession.ErrClosed)
		require.NoError(t, b.ProduceSync(k.Ctx(), k.rec(1, "last")).FirstErr())
		require.NoError(t, s.Commit(k.Ctx()))
		out.require(t, 1000, nil)
		got := k.committed()
		require.Len(t, got[0], 1000)
		require.Equal(t, []string{"last"}, got[1])
	})
}

// If the context of Close has ended, for example by a signal, there is still time for the
// responses to what was sent, and for the abort.
func TestCloseWithACanceledContext(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	p := k.transactional()
	require.NoError(t, p.Initialize(k.Ctx()))
	require.NoError(t, p.Begin(k.Ctx()))
	require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "v")).FirstErr())
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, p.Close(ended))
	id := p.TransactionSession().TransactionalID()
	states, err := kadm.NewClient(k.raw).DescribeTransactions(k.Ctx(), id)
	require.NoError(t, err)
	require.NotEqual(t, "Ongoing", states[id].State)
}
