package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// javaBuildTime bounds a test's first call of Java's producer or of Flink, which may have to download and compile them.
const javaBuildTime = 10 * time.Minute

// A transaction that Java's producer began and left open is committed by a
// session that knows its ID, producer ID and epoch, and nothing else.
func TestJavaBeginsAndASessionCommits(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.TV2)
	k := onKafka(t, kafkatest.Latest(), 1)
	nc := k.Client()
	id := kafkatest.UniqueID(t)
	open, err := kafkatest.JavaOpenTxn(k.Within(javaBuildTime), k.Kafka, id, k.Topic, 100)
	require.NoError(t, err)
	require.Empty(t, k.Committed())

	s, err := txnsession.Resume(nc, open.TransactionalID, open.ProducerID, open.Epoch)
	require.NoError(t, err)
	require.NoError(t, s.Commit(k.Ctx()))
	require.Equal(t, txnsession.StateClosed, s.State())
	require.Equal(t, 1, k.Requests(kmsg.EndTxn))
	require.Zero(t, k.Requests(kmsg.InitProducerID), "it does not fence the writer")

	want := numbered("java-", 100)
	require.Equal(t, want, testkit.Values(k.Committed()))
	console, err := kafkatest.ConsoleConsume(k.Ctx(), k.Kafka, k.Topic)
	require.NoError(t, err)
	require.Equal(t, want, console)

	// Java uses the ID again, and its next open transaction can be aborted.
	next, err := kafkatest.JavaOpenTxn(k.Ctx(), k.Kafka, id, k.Topic, 1)
	require.NoError(t, err)
	again, err := txnsession.Resume(nc, next.TransactionalID, next.ProducerID, next.Epoch)
	require.NoError(t, err)
	require.NoError(t, again.Abort(k.Ctx()))
	require.Equal(t, want, testkit.Values(k.Committed()))
}

// Flink's committer commits a transaction that a session has prepared. The writer then calls
// Commit too, which succeeds, and continues. Flink sends a pre-TV2 EndTxn, which does not
// bump the epoch, so the writer sends InitProducerId before its next transaction.
func TestASessionPreparesAndFlinkCommits(t *testing.T) {
	t.Parallel()
	k := onKafka(t, kafkatest.Latest(), 1)
	s := k.ready(k.Client(), txnsession.TransactionTimeout(javaBuildTime))
	p := k.producer(s)
	var want []string
	for _, v := range []string{"first", "second"} {
		require.NoError(t, s.Begin(k.Ctx()))
		p.Produce(k.Ctx(), record(0, v), nil)
		txn, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		require.Equal(t, want, testkit.Values(k.Committed()))
		want = append(want, v)

		require.NoError(t, kafkatest.FlinkCommit(k.Within(javaBuildTime), k.Kafka, kafkatest.OpenTxn{
			TransactionalID: txn.TransactionalID, ProducerID: txn.ProducerID, Epoch: txn.ProducerEpoch,
		}))
		require.Equal(t, want, testkit.Values(k.Committed()))
		require.Equal(t, txnsession.StatePrepared, s.State())
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, txnsession.StateReady, s.State())
	}
	k.open(s, p, "third")
	require.NoError(t, s.Commit(k.Ctx()))
	require.Equal(t, append(want, "third"), testkit.Values(k.Committed()))
}

// Before TV2, the transactional ID, producer ID and epoch do not identify one transaction.
// Commit rejects them without sending a request, unless AllowResumeOldRules is set.
func TestJavaBeginsBeforeTV2(t *testing.T) {
	t.Parallel()
	k := onKafka(t, kafkatest.TV0(), 1)
	nc := k.Client()
	open, err := kafkatest.JavaOpenTxn(k.Ctx(), k.Kafka, kafkatest.UniqueID(t), k.Topic, 3)
	require.NoError(t, err)
	s, err := txnsession.Resume(nc, open.TransactionalID, open.ProducerID, open.Epoch)
	require.NoError(t, err)
	require.ErrorIs(t, s.Commit(k.Ctx()), txnsession.ErrTransactionVersion)
	require.Equal(t, txnsession.StatePrepared, s.State())
	require.NoError(t, s.Close(k.Ctx()))
	require.Zero(t, k.Requests(kmsg.EndTxn))
	require.Empty(t, k.Committed())

	s, err = txnsession.Resume(nc, open.TransactionalID, open.ProducerID, open.Epoch, txnsession.AllowResumeOldRules())
	require.NoError(t, err)
	require.NoError(t, s.Commit(k.Ctx()))
	require.Equal(t, numbered("java-", 3), testkit.Values(k.Committed()))
}
