package e2e_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// TestKIP1310Examples makes the calls of each example in section 4 of KIP-1310, in their order, on a stock Kafka.
// Where an example needs a feature that no release has, it checks the error and then uses the documented substitute.
func TestKIP1310Examples(t *testing.T) {
	for name, example := range map[string]func(*kit){
		"4.1 committer":        committerExample,
		"4.2 share consumer":   shareConsumerExample,
		"4.3 streams task":     streamsTaskExample,
		"4.4 source task":      sourceTaskExample,
		"4.5 two-phase commit": twoPhaseExample,
		"4.6 share sink":       shareSinkExample,
	} {
		t.Run(name, func(t *testing.T) { example(onKafka(t, kafkatest.Latest(), 1)) })
	}
}

func committerExample(k *kit) {
	k.Needs(kafkatest.TV2)
	ctx := k.Ctx()
	writer := k.ready(k.Client())
	k.open(writer, k.producer(writer), "a")
	_, err := writer.Prepare(ctx)
	require.NoError(k, err)
	txnID, producerID, epoch := writer.TransactionalID(), writer.ProducerID(), writer.ProducerEpoch()

	// Variant B needs a broker that keeps a prepared transaction. The attempt must leave the transaction open.
	err = k.Session(k.Client(), txnID).InitializeKeepPrepared(ctx)
	require.ErrorIs(k, err, txnsession.ErrTwoPhaseCommitUnsupported)

	session, err := txnsession.Resume(k.Client(), txnID, producerID, epoch)
	require.NoError(k, err)
	require.NoError(k, session.Commit(ctx))
	require.NoError(k, session.Close(ctx))

	k.requireOutput("a")
}

func shareConsumerExample(k *kit) {
	k.Needs(kafkatest.ShareGroups)
	ctx, nc := k.Ctx(), k.Client()
	process := func(consumer *shareconsumer.Consumer) error {
		batch, err := consumer.Poll(ctx, 0)
		require.NoError(k, err)

		session := k.Session(nc, kafkatest.UniqueID(k))
		require.NoError(k, session.Initialize(ctx))
		require.NoError(k, session.Begin(ctx))
		k.producer(session).Produce(ctx, kgo.SliceRecord(batch.Records[0].Value), nil)
		if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...); err != nil {
			return errors.Join(err, session.Abort(ctx))
		}
		return session.Commit(ctx)
	}
	input := k.inputTopic("a")
	require.ErrorIs(k, process(k.newGroupMember(nc, input)), shareconsumer.ErrTransactionalAcksUnsupported)

	consumer := k.newGroupMember(nc, input, k.newClaimLog(nc))
	require.NoError(k, process(consumer))
	k.requireOutput("a")
	k.requireInputFinished(nc, consumer, input)
}

func streamsTaskExample(k *kit) {
	ctx, nc := k.Ctx(), k.Client()
	input, group := k.inputTopic("a"), kafkatest.UniqueID(k)
	consumer := k.Kgo(kgo.ConsumerGroup(group), kgo.ConsumeTopics(input), kgo.DisableAutoCommit())
	fetches := consumer.PollFetches(ctx)
	require.NoError(k, fetches.Err())
	polled := txnsession.PolledBy(consumer, fetches)

	// Without KIP-1309, a session relies on its transaction timeout, unless it requires heartbeats.
	heartbeats := txnsession.TransactionSessionTimeout(10 * time.Second)
	strict := k.Session(nc, kafkatest.UniqueID(k), heartbeats, txnsession.RequireHeartbeat())
	require.ErrorIs(k, strict.Initialize(ctx), txnsession.ErrHeartbeatUnsupported)

	session := k.Session(nc, kafkatest.UniqueID(k), heartbeats)
	require.NoError(k, session.Initialize(ctx))
	require.NoError(k, session.Begin(ctx))
	k.producer(session).Produce(ctx, kgo.SliceRecord(fetches.Records()[0].Value), nil)
	require.NoError(k, session.SendOffsets(ctx, polled.Offsets, polled.Group))
	require.NoError(k, session.Commit(ctx))

	k.requireOutput("a")
	admin := kadm.NewClient(k.Kgo())
	require.Eventually(k, func() bool {
		offsets, err := admin.FetchOffsets(ctx, group)
		return err == nil && offsets[input][0].At == 1
	}, quiet, 20*time.Millisecond, "the group's offset is committed")
}

func sourceTaskExample(k *kit) {
	ctx := k.Ctx()
	session := k.ready(k.Client())
	out := k.producer(session)
	// Begin rejects an open transaction, so the task reads the session's state in place of a flag of its own.
	maybeBegin := func() {
		if session.State() != txnsession.StateInTransaction {
			require.NoError(k, session.Begin(ctx))
		}
	}
	for _, batch := range [][]string{{"a", "b"}, {"c"}} {
		for _, value := range batch {
			maybeBegin()
			out.Produce(ctx, kgo.StringRecord(value), nil)
		}
		require.ErrorIs(k, session.Begin(ctx), txnsession.ErrState)
		require.NoError(k, session.Commit(ctx))
	}
	k.requireOutput("a", "b", "c")
}

// twoPhaseExample leaves out the example's two database calls, which do not involve Kafka.
func twoPhaseExample(k *kit) {
	k.Needs(kafkatest.TV2)
	ctx, nc, txnID := k.Ctx(), k.Client(), kafkatest.UniqueID(k)

	// Without KIP-939, a transaction can still be prepared, but its timeout keeps running.
	err := k.Session(nc, txnID, txnsession.TwoPhaseCommit()).Initialize(ctx)
	require.ErrorIs(k, err, txnsession.ErrTwoPhaseCommitUnsupported)

	session := k.Session(nc, txnID)
	require.NoError(k, session.Initialize(ctx))
	require.NoError(k, session.Begin(ctx))
	k.producer(session).Produce(ctx, kgo.StringRecord("a"), nil)
	prepared, err := session.Prepare(ctx)
	require.NoError(k, err)
	nc.Close() // the first process exits
	require.Empty(k, k.Visible())

	resumed, err := txnsession.Resume(k.Client(), txnID, prepared.ProducerID, prepared.ProducerEpoch)
	require.NoError(k, err)
	require.NoError(k, resumed.Commit(ctx))

	k.requireOutput("a")
}

func shareSinkExample(k *kit) {
	k.Needs(kafkatest.ShareGroups)
	ctx, nc := k.Ctx(), k.Client()
	input := k.inputTopic("a", "b", "c")
	session := k.ready(nc)
	out := k.producer(session)

	_, err := sinkIteration(ctx, k.newGroupMember(nc, input), session, out)
	require.ErrorIs(k, err, txnsession.ErrShareAcksUnsupported)

	consumer := k.newGroupMember(nc, input, k.newClaimLog(nc))
	for committed := 0; committed < 3; {
		n, err := sinkIteration(ctx, consumer, session, out)
		require.NoError(k, err)
		committed += n
	}
	k.requireOutput("a", "b", "c")
	k.requireInputFinished(nc, consumer, input)
}

// sinkIteration copies the records of one Poll in a transaction, and returns how many it has committed.
func sinkIteration(ctx context.Context, consumer *shareconsumer.Consumer, session *txnsession.Session, out *producer.Producer) (int, error) {
	batch, err := consumer.Poll(ctx, 0)
	if err != nil || len(batch.Records) == 0 {
		return 0, err
	}
	if err := session.Begin(ctx); err != nil {
		return 0, err
	}
	acks := make([]txnsession.ShareAck, len(batch.Records))
	for i, r := range batch.Records {
		out.Produce(ctx, kgo.KeySliceRecord(r.Key, r.Value), nil)
		acks[i] = txnsession.ShareAck{TopicID: r.TopicID, Partition: r.Partition, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept}
	}
	err = session.AddShareAcks(ctx, consumer.GroupMetadata(), acks)
	if err == nil {
		err = session.Commit(ctx)
	}
	if err != nil {
		return 0, errors.Join(err, session.Abort(ctx))
	}
	return len(batch.Records), nil
}

// inputTopic returns a new topic with these values in its one partition.
func (k *kit) inputTopic(values ...string) string {
	k.Helper()
	topic := kafkatest.Topic(k, k.Kafka, 1)
	k.appendTo(topic, values...)
	return topic
}

func (k *kit) appendTo(topic string, values ...string) {
	k.Helper()
	cl := k.Kgo(kgo.DefaultProduceTopic(topic))
	for _, v := range values {
		require.NoError(k, cl.ProduceSync(k.Ctx(), kgo.StringRecord(v)).FirstErr())
	}
}

func (k *kit) newClaimLog(nc *netclient.Client) shareconsumer.Opt {
	k.Helper()
	topic := kafkatest.UniqueID(k)
	require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), nc, topic, nil))
	return shareconsumer.ClaimLog(topic)
}

// newGroupMember returns the first member of a new share group, which reads a topic from its start.
func (k *kit) newGroupMember(nc *netclient.Client, topic string, opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	k.Helper()
	group := kafkatest.UniqueID(k)
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(k, shareconsumer.SetGroupConfig(k.Ctx(), nc, group, settings))
	return k.groupMember(nc, group, append(opts, shareconsumer.Topics(topic))...)
}

func (k *kit) groupMember(nc *netclient.Client, group string, opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	k.Helper()
	c, err := shareconsumer.New(nc, group, opts...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func (k *kit) requireOutput(values ...string) {
	k.Helper()
	require.Equal(k, values, testkit.Values(k.Committed()))
}

// requireInputFinished closes c, and asserts that its group delivers only a later record. The next member has no claim
// log, so it would return any record that the broker does not consider acknowledged.
func (k *kit) requireInputFinished(nc *netclient.Client, c *shareconsumer.Consumer, topic string) {
	k.Helper()
	require.NoError(k, c.Close(k.Ctx()))
	k.appendTo(topic, "later")
	batch, err := k.groupMember(nc, c.Group(), shareconsumer.Topics(topic)).Poll(k.Ctx(), 0)
	require.NoError(k, err)
	require.Len(k, batch.Records, 1)
	require.Equal(k, "later", string(batch.Records[0].Value))
}
