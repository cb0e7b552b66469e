package producer_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
)

// produceFromOneBuffer writes each value as the key, value and header of a record, and then overwrites their memory.
// It returns a function that checks the committed records.
func (k *kit) produceFromOneBuffer(p *producer.Producer, partition int, values []string) (requireIntact func()) {
	buf := make([]byte, 0, 1000)
	headers := make([]kgo.RecordHeader, 3)
	start := time.Now().Truncate(time.Millisecond)
	timestamp := func(i int) time.Time { return start.Add(-time.Duration(i%7) * time.Second) }
	for i, v := range values {
		buf = append(buf[:0], v...)
		copy(headers, []kgo.RecordHeader{{Key: "same", Value: buf}, {Key: "null"}, {Key: "empty", Value: []byte{}}})
		p.Produce(k.Ctx(), &kgo.Record{Topic: k.Topic, Partition: int32(partition), Key: buf, Value: buf, Headers: headers, Timestamp: timestamp(i)}, nil)
		clear(buf)
		clear(headers)
	}
	return func() {
		k.Helper()
		got := k.Committed()
		got = got[max(len(got)-len(values), 0):]
		require.Len(k, got, len(values))
		for i, r := range got {
			want := []byte(values[i])
			require.Equal(k, want, r.Key)
			require.Equal(k, want, r.Value)
			require.Equal(k, []kgo.RecordHeader{{Key: "same", Value: want}, {Key: "null"}, {Key: "empty", Value: []byte{}}}, r.Headers)
			require.True(k, timestamp(i).Equal(r.Timestamp), "record %d", i)
		}
	}
}

func TestRecordThatWaitsForItsTopicIsCopied(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		slow := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Metadata), Node: faultnet.Any, Action: faultnet.Delay, Delay: time.Second, Times: 1})
		require.NoError(t, s.Begin(k.Ctx()))
		requireIntact := k.produceFromOneBuffer(p, 0, numbered("order ", 100))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, 1, slow.Hits())
		requireIntact()
	})
}

func TestRecordThatWaitsForItsPartitionIsCopied(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		k.write(p, k.rec(0, "the topic is known"))
		require.NoError(t, s.Begin(k.Ctx()))
		requireIntact := k.produceFromOneBuffer(p, parts, numbered("order ", 100))
		_, err := kadm.NewClient(k.raw).CreatePartitions(k.Ctx(), 1, k.Topic)
		require.NoError(t, err)
		require.NoError(t, s.Commit(k.Ctx()))
		requireIntact()
	})
}

func TestDividedBatchDoesNotReadTheCallersMemory(t *testing.T) {
	for name, codec := range map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, testkit.Embedded)
			s, p := k.start(kgo.ProducerBatchCompression(codec), kgo.ManualFlushing())
			k.write(p, k.rec(0, "the topic is known"))
			tooLarge := k.Net.Inject(faultnet.Fault{
				Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.MessageTooLarge.Code, Times: 3,
			})
			require.NoError(t, s.Begin(k.Ctx()))
			requireIntact := k.produceFromOneBuffer(p, 0, numbered(strings.Repeat("x", 100), 100))
			require.NoError(t, s.Commit(k.Ctx()))
			require.Equal(t, 3, tooLarge.Hits())
			requireIntact()
		})
	}
}

func TestPartitionerSeesEveryFieldOfARecordThatHasWaited(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		var seen kgo.Record
		_, p := k.start(kgo.RecordPartitioner(kgo.BasicConsistentPartitioner(func(string) func(*kgo.Record, int) int {
			return func(r *kgo.Record, _ int) int {
				seen = *r
				return 0
			}
		})))
		consumed := kgo.Record{
			Topic: k.Topic, Partition: 2, Offset: 7, LeaderEpoch: 3, ProducerID: 11, ProducerEpoch: 5,
			Key: []byte("key"), Value: []byte("value"), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("v")}},
			Timestamp: time.Now().Truncate(time.Millisecond), Context: t.Context(),
		}
		k.write(p, new(consumed)) // the first record waits for the topic's metadata
		require.Equal(t, consumed, seen)
	})
}
