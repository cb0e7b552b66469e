package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

const ackDelay = 3 * time.Second

func TestMarksAreSentWithoutAnotherPoll(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b")
		c, told := k.consumerWithResults()
		for _, r := range k.poll(c, 2) {
			began := time.Now()
			r.Ack(kgo.AckAccept)
			require.NoError(k, (<-told).FirstErr())
			require.Equal(k, ackDelay, time.Since(began))
		}
		require.EqualValues(k, 2, k.startOffsets(k.Topic)[0])
	})
}

func TestBusyConsumerSendsNoMarksBeforeHalfOfTheLock(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write(make([]string, 10)...)
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, EditRequest: func(r kmsg.Request) {
			r.(*kmsg.ShareFetchRequest).MaxRecords = 10 // a real broker exceeds the limit to complete a batch
		}})
		c := k.consumer(shareconsumer.MaxRecords(1))
		for _, r := range k.poll(c, 10) {
			r.Ack(kgo.AckAccept)
			<-time.After(2 * time.Second)
			isLate := time.Until(r.AcquisitionDeadline()) < 15*time.Second
			require.Equal(k, isLate, k.Net.Requests(int16(kmsg.ShareAcknowledge)) > 0)
			if isLate {
				return
			}
		}
		require.Fail(k, "the lock is longer than expected")
	})
}

func TestMarksOfALaterFetchDoNotPostponeEarlierOnes(t *testing.T) {
	embedded(t, func(k *kit) {
		c, told := k.consumerWithResults(shareconsumer.MaxRecords(1))
		k.write("a")
		earlier := k.poll(c, 1)[0]
		k.write("b")
		later := k.poll(c, 1)[0]
		began := time.Now()
		earlier.Ack(kgo.AckAccept)
		<-time.After(time.Second)
		later.Ack(kgo.AckAccept)
		require.NoError(k, (<-told).FirstErr())
		require.Equal(k, ackDelay, time.Since(began))
	})
}

// A transaction marker is acknowledged by the consumer itself, and holds up the group as a record does.
func TestGapsAreAcknowledgedWithoutAnotherPoll(t *testing.T) {
	embedded(t, func(k *kit) {
		producer := k.Kgo(kgo.TransactionalID("id-"+k.group), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(k, producer.BeginTransaction())
		require.NoError(k, producer.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic}).FirstErr())
		require.NoError(k, producer.EndTransaction(k.Ctx(), kgo.TryCommit))
		k.write("behind the marker")
		sent := k.acksSent()
		k.poll(k.consumer(), 2)
		<-time.After(ackDelay + time.Millisecond)
		require.Equal(k, map[int64]int8{1: 0}, sent())
	})
}
