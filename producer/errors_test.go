package producer_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// An error names the package and the call that the user knows.
func TestErrorsNameTheCall(t *testing.T) {
	_, err := producer.New(nil)
	require.EqualError(t, err, "producer: new: the session is nil")
	s := offline(t)
	_, err = producer.New(s, kgo.DisableIdempotentWrite())
	require.EqualError(t, err, "producer: new: options: kgo.DisableIdempotentWrite: a transaction needs idempotent writes")
	_, err = producer.New(s, producer.SessionOpts())
	require.NoError(t, err)
	_, err = producer.New(s, producer.SessionOpts(txnsession.TwoPhaseCommit()))
	require.ErrorContains(t, err, "producer: new: options: producer.SessionOpts: ")

	p, err := producer.New(s)
	require.NoError(t, err)
	err = p.Begin(t.Context())
	require.ErrorContains(t, err, "producer: begin: options: ")
	require.ErrorIs(t, err, txnsession.ErrState)
	var e *txnsession.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, "begin", e.Op)

	err = p.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr()
	require.ErrorIs(t, err, txnsession.ErrState)
	require.ErrorAs(t, err, &e)
	require.Equal(t, "produce", e.Op)
	require.NotEmpty(t, e.Allowed)
	require.True(t, txnsession.NeverSent(err))
	require.NotContains(t, err.Error(), "enlist")
}

// The commit of a transaction that a record has failed says everything once, and which
// of many records it was.
func TestErrorsSayThingsOnce(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	s, p := k.start(kgo.MaxBufferedRecords(1000))
	require.NoError(t, s.Begin(k.Ctx()))
	rs := make([]*kgo.Record, 200)
	for i := range rs {
		rs[i] = k.rec(i%parts, "v")
	}
	rs[150].Value = make([]byte, 2<<20)
	first := p.ProduceSync(k.Ctx(), rs...).FirstErr()
	require.ErrorIs(t, first, kerr.MessageTooLarge)
	require.ErrorContains(t, first, "record 151 of 200")
	err := s.Commit(k.Ctx())
	require.ErrorIs(t, err, kerr.MessageTooLarge)
	for _, once := range []string{"txnsession: ", "commit: ", "produce: ", "too large"} {
		require.Equal(t, 1, strings.Count(err.Error(), once), "%s", err)
	}
	require.NoError(t, s.Abort(k.Ctx()))
}

// A record that the session's own call has failed tells why without that call's frame.
func TestErrorOfARecordWhosePartitionIsRejected(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.TransactionVersion(1), txntest.KfakeOpts(kfake.SeedTopics(1, "t")))
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	p, err := producer.NewTransactional(nc, "orders-0")
	require.NoError(t, err)
	defer p.Close(t.Context())
	require.NoError(t, p.Initialize(t.Context()))
	require.NoError(t, p.Begin(t.Context()))
	cluster.Inject(txntest.Fault{Key: int16(kmsg.AddPartitionsToTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TopicAuthorizationFailed.Code})
	const why = `add partitions: partition 0 of topic "t": missing WRITE ACL on topic "t": TOPIC_AUTHORIZATION_FAILED: Not authorized to access topics: [Topic authorization failed.]; ` +
		"the session is abortable_error; allowed calls: Initialize, Abort, Outcome, Close"
	err = p.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr()
	require.EqualError(t, err, "txnsession: produce: the transaction of orders-0 is not committed: dropped, because the transaction has failed: "+why)
	require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err))
	require.EqualError(t, p.Commit(t.Context()), "txnsession: commit: the transaction of orders-0 is not committed: "+why)
}

func TestRecordBeforeBeginIsLoggedIfItHasNoPromise(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.NumBrokers(1))
	var log bytes.Buffer
	nc, err := cluster.NewClient(kgo.WithLogger(kgo.BasicLogger(&log, kgo.LogLevelWarn, nil)))
	require.NoError(t, err)
	defer nc.Close()
	p, err := producer.NewTransactional(nc, "id")
	require.NoError(t, err)
	require.NoError(t, p.Initialize(t.Context()))
	p.Produce(t.Context(), &kgo.Record{Topic: "promised"}, func(*kgo.Record, error) {})
	p.Produce(t.Context(), &kgo.Record{Topic: "first"}, nil)
	p.Produce(t.Context(), &kgo.Record{Topic: "second"}, nil)
	require.ErrorContains(t, p.Close(t.Context()), "a record without a promise was dropped")
	require.Equal(t, 1, strings.Count(log.String(), "between Begin and Commit"))
	require.Contains(t, log.String(), "topic: first")
}
