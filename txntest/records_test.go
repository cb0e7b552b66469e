package txntest_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// A topic rejects records or overrides their timestamps according to its
// configuration.
func TestTopicRules(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string]func(*testing.T) []kgo.Opt{
		"embedded": func(t *testing.T) []kgo.Opt { t.Helper(); return txntest.NewCluster(t, txntest.NumBrokers(1)).Opts() },
		"Kafka": func(t *testing.T) []kgo.Opt {
			t.Helper()
			return kafkatest.Shared(t, kafkatest.Latest()).Opts()
		},
	} {
		t.Run(name, func(t *testing.T) {
			base := fmt.Sprintf("rules-%d-", time.Now().UnixNano())
			compacted, stamped := base+"compacted", base+"stamped"
			cl, err := kgo.NewClient(append(opts(t), kgo.ConsumeTopics(stamped), kgo.DisableIdempotentWrite(), kgo.UnknownTopicRetries(-1))...)
			require.NoError(t, err)
			defer cl.Close()
			for topic, config := range map[string][2]string{compacted: {"cleanup.policy", "compact"}, stamped: {"message.timestamp.type", "LogAppendTime"}} {
				configs := map[string]*string{config[0]: &config[1]}
				if name == "Kafka" && !kafkatest.Latest().Has(kafkatest.TimestampLimit) {
					configs["message.timestamp.difference.max.ms"] = new("3600000")
				}
				testkit.CreateTopic(t, cl, topic, 1, 1, configs)
			}
			produce := func(r *kgo.Record) error { return cl.ProduceSync(ctxOf(t), r).FirstErr() }
			key, value := []byte("k"), []byte("v")
			require.NoError(t, produce(&kgo.Record{Topic: compacted, Key: key, Value: value}))
			require.ErrorIs(t, produce(&kgo.Record{Topic: compacted, Value: value}), kerr.InvalidRecord)
			require.NoError(t, produce(&kgo.Record{Topic: compacted, Key: key, Timestamp: time.Now().Add(50 * time.Minute)}))
			require.ErrorIs(t, produce(&kgo.Record{Topic: compacted, Key: key, Timestamp: time.Now().Add(2 * time.Hour)}), kerr.InvalidTimestamp)

			began := time.Now().Add(-time.Second)
			require.NoError(t, produce(&kgo.Record{Topic: stamped, Value: value, Timestamp: time.UnixMilli(1000)}))
			require.NoError(t, produce(&kgo.Record{Topic: stamped, Value: value, Timestamp: time.Now().Add(2 * time.Hour)}))
			for read := 0; read < 2; {
				fetches := cl.PollFetches(ctxOf(t))
				require.NoError(t, fetches.Err())
				fetches.EachRecord(func(r *kgo.Record) {
					read++
					require.WithinRange(t, r.Timestamp, began, time.Now().Add(time.Second))
					require.EqualValues(t, 1, r.Attrs.TimestampType())
				})
			}
		})
	}
}

// Creating that many partitions would block kfake from serving other requests.
func TestTooManyPartitions(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	adm := kadm.NewClient(kgoClient(t, c))
	ctx := ctxOf(t)
	got, err := adm.CreateTopics(ctx, 2_000_000_000, 1, nil, "large")
	require.NoError(t, err)
	require.ErrorIs(t, got["large"].Err, kerr.InvalidPartitions)
	got, err = adm.CreateTopics(ctx, 2, 1, nil, "small")
	require.NoError(t, err)
	require.NoError(t, got["small"].Err)
	grown, err := adm.UpdatePartitions(ctx, 2_000_000_000, "small")
	require.NoError(t, err)
	require.ErrorIs(t, grown["small"].Err, kerr.InvalidPartitions)
	grown, err = adm.UpdatePartitions(ctx, 3, "small")
	require.NoError(t, err)
	require.NoError(t, grown["small"].Err)
	topics, err := adm.ListTopics(ctx)
	require.NoError(t, err)
	require.Len(t, topics["small"].Partitions, 3)
	require.NotContains(t, topics, "large")
}

// Offsets that do not fit in one batch of the group's log fail with a generic
// error on every attempt.
func TestOffsetsTooLargeForTheLog(t *testing.T) {
	t.Parallel()
	r := newRaw(t, oneNode(t), "id")
	o := r.init()
	metadata := strings.Repeat("x", 4000) // a broker takes 4,096 for each partition
	commit := func(partitions int) int16 {
		req := kmsg.NewPtrTxnOffsetCommitRequest()
		req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = r.id, o.id, o.epoch, "g"
		topic := kmsg.NewTxnOffsetCommitRequestTopic()
		topic.Topic = "t"
		for range partitions {
			p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
			p.Offset, p.Metadata = 1, &metadata
			topic.Partitions = append(topic.Partitions, p)
		}
		req.Topics = append(req.Topics, topic)
		return r.call(capped{req, 5}).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
	}
	for range 3 {
		require.Equal(t, kerr.UnknownServerError.Code, commit(300))
	}
	require.Equal(t, "Ongoing", r.describe().State)
	require.Zero(t, commit(200))
	code, _ := r.endTxn(o, true, 5)
	require.Zero(t, code)
}

// A rejected request closes the connection.
func TestTransactionalProduceWithoutAcks(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP939())
	r := newRaw(t, c, "id")
	o := r.init()
	produceWithoutAcks := func(o owner, sequence int32, value string) *rawConn {
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.TransactionID, req.Acks = 12, &r.id, 0
		topic := kmsg.NewProduceRequestTopic()
		topic.Topic = "t"
		p := kmsg.NewProduceRequestTopicPartition()
		p.Records = encode(o, sequence, value)
		topic.Partitions = append(topic.Partitions, p)
		req.Topics = append(req.Topics, topic)
		conn := dialNode(t, c, 0)
		conn.send(1, req)
		return conn
	}
	alive := func(conn *rawConn) {
		conn.send(2, kmsg.NewPtrApiVersionsRequest())
		require.EqualValues(t, 2, conn.readResponse(), "the first response is to the second request")
	}
	alive(produceWithoutAcks(o, 0, "a"))
	require.Equal(t, "Ongoing", r.describe().State)
	require.Zero(t, r.produce(o, 1, "b", 12))
	r.edit = keep
	n := identityOf(r.tryInit())
	produceWithoutAcks(n, 0, "c").closed("recovered")
	produceWithoutAcks(o, 2, "zombie").closed("fenced")
	code, _ := r.endTxn(n, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"a", "b"}, committed(t, c))
}
