package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
)

// brokerLetter returns a dead letter as Kafka 4.4 writes it for the offset 7.
func (k *loopKit) brokerLetter(group string, key, value []byte) *kgo.Record {
	r := &kgo.Record{Topic: k.letters, Key: key, Value: value}
	for _, h := range [][2]string{{"topic", k.input}, {"partition", "0"}, {"offset", "7"}, {"group", group}, {"delivery.count", "1"}, {"message", "Offset rejected by client."}} {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "__dlq.errors." + h[0], Value: []byte(h[1])})
	}
	return r
}

func TestReplayNeverSendsABrokersLetterThatLacksItsRecord(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	db := k.replayReader("db", k.input)
	k.replayReader("shipping", k.input)
	k.produce(k.brokerLetter(db, nil, []byte("no key")), k.brokerLetter(db, []byte("tombstone"), nil), k.brokerLetter(db, nil, nil))

	listed := k.ktxn(exitOK, "dlq", "list", k.letters, "--records", "-o", "json")
	var rows []string
	for _, r := range decodeLines[letterRow](t, listed.stdout) {
		rows = append(rows, fmt.Sprintf("%s/%d/%d %s %s %t", r.SourceTopic, r.SourcePartition, r.SourceOffset, r.Group, r.Cause, r.LacksRecord))
	}
	row := "orders/0/7 " + db + " Offset rejected by client. "
	require.Equal(t, []string{row + "false", row + "false", row + "true"}, rows)
	require.Contains(t, listed.stderr, "Cannot be replayed: 1 dead letter that")

	k.replayAfterDryRun(exitFailed, "without their headers")
	k.replayAfterDryRun(exitFailed, "read the record at orders/0/7 and add --skip 0:2", "--all-groups", "--to", k.replayTopic("retry", 1, "delete"))
	require.EqualValues(t, 1, k.replayAfterDryRun(exitOK, "without the record's key and value", "--skip-unroutable").Skipped)
	require.Equal(t, []string{"no key for " + db, " for " + db}, k.replayedTags(k.input))
	require.NotContains(t, fmt.Sprint(headerTexts(k.committed(k.input)[0])), "__dlq")
}

func TestReplayUnderstandsWhatABrokerWrites(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.BrokerDeadLetters)
	for _, isCopied := range []bool{true, false} {
		t.Run(fmt.Sprint("copied ", isCopied), func(t *testing.T) {
			k := newKafkaLoopKit(t, kafkatest.Latest())
			group := "db-" + k.input
			k.letters = "dlq." + k.letters
			k.createTopic(k.letters, map[string]*string{"errors.deadletterqueue.group.enable": new("true")})
			require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), group, map[string]string{
				"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": k.letters, dlqCopySetting: fmt.Sprint(isCopied),
			}))
			order := k.order(1, "ann", "one")
			order.Headers = []kgo.RecordHeader{{Key: "trace", Value: []byte("1")}}
			k.produce(order)
			member := k.Kgo(kgo.ConsumeTopics(k.input), kgo.ShareGroup(group), kgo.FetchMaxWait(100*time.Millisecond))
			fetches := member.PollFetches(k.Ctx())
			require.NoError(t, fetches.Err())
			fetches.Records()[0].Ack(kgo.AckReject)
			require.NoError(t, member.FlushAcks(k.Ctx()))
			require.NoError(t, k.Kgo(kgo.ConsumeTopics(k.letters)).PollFetches(k.Ctx()).Err())

			rows, _ := k.causes()
			require.Len(t, rows, 1)
			require.Equal(t, "Offset rejected by client.", rows[0].Cause)
			if !isCopied {
				k.replayAfterDryRun(exitFailed, "read the record at "+k.input+"/1/0")
				require.Len(t, k.committed(k.input), 1)
				return
			}
			k.replayAfterDryRun(exitOK, "without their headers")
			require.Equal(t, []string{"one", "one for " + group}, k.replayedTags(k.input))
			again := k.committed(k.input)[1]
			require.Equal(t, "1 ann", fmt.Sprintf("%d %s", again.Partition, again.Key))
			require.NotContains(t, headerTexts(again), "trace=1")
		})
	}
}
