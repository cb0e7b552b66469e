package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
)

// forward produces records to partition 0 of a topic as a mirror or a retry topic's
// writer does: the same objects, which the producer changes. Here nothing stays as it was.
func forward(t require.TestingT, topic string, recs []*shareconsumer.Record, produce func(...*kgo.Record) kgo.ProduceResults) {
	for _, r := range recs {
		r.Topic, r.Partition, r.Timestamp, r.Context = topic, 0, time.UnixMilli(1), context.Background()
		if len(r.Headers) > 0 {
			r.Headers[0].Value = []byte("changed") // as a tracer does
		}
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "attempt"})
		r.Key, r.Value = []byte("changed"), append([]byte("forwarded "), r.Value...)
		r.TopicID = [16]byte{}
		require.NoError(t, produce(r.Record).FirstErr())
	}
}

// The application changes its records and produces them to another topic. Their
// acknowledgements still go where they were read.
func TestForwardedRecordsAreAcknowledgedWhereTheyWereRead(t *testing.T) {
	each(t, func(k *kit) {
		const n = 4 * partitions
		k.produce(n)
		c := k.consumer()
		recs := k.poll(c, n)
		other := k.newTopic()
		var released []*shareconsumer.Record
		want := make(map[string]int)
		places := make(map[[2]int64]bool)
		for i, r := range recs {
			if i%2 == 1 {
				released = append(released, r)
				want[string(r.Value)]++
				places[[2]int64{int64(r.Partition), r.Offset}] = true
			}
		}
		forward(k, other, recs, func(rs ...*kgo.Record) kgo.ProduceResults { return k.raw.ProduceSync(k.Ctx(), rs...) })
		c.MarkAcks(kgo.AckRelease, released...)
		c.MarkAcks(kgo.AckAccept, recs...) // of the others: the first mark counts
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.NoError(k, rs.FirstErr())
		for _, r := range rs {
			require.Equal(k, k.Topic, r.Topic)
			if r.Status == kgo.AckRelease {
				for at := r.First; at <= r.Last; at++ {
					require.True(k, places[[2]int64{int64(r.Partition), at}], "%v was not released", r.Range)
				}
			}
		}
		again := k.poll(c, len(released))
		require.Equal(k, want, values(again))
		c.MarkAcks(kgo.AckAccept, again...)
		k.flush(c)
		k.nothingLeft(c)
	})
}

// A transaction forwards records and is aborted. The next Poll returns them as they were
// read, and the next transaction can commit them.
func TestForwardedRecordsComeAsReadAfterAnAbort(t *testing.T) {
	modes(t, func(k *kit) {
		const n = 2 * partitions
		for i := range n {
			r := &kgo.Record{
				Key: []byte("key"), Value: []byte{'0' + byte(i)}, Partition: int32(i % partitions), Timestamp: time.Now().Add(-time.Hour),
				Headers: []kgo.RecordHeader{{Key: "trace", Value: []byte("first")}},
			}
			require.NoError(k, k.raw.ProduceSync(k.Ctx(), r).FirstErr())
		}
		k.sent = n
		c := k.consumer()
		s := k.session("id-" + k.group)
		p, err := producer.New(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(k, err)
		other := k.newTopic()
		recs := k.poll(c, n)
		want := make(map[string]kgo.Record)
		for _, r := range recs {
			as := *r.Record
			as.Headers = []kgo.RecordHeader{{Key: "trace", Value: []byte("first")}}
			want[string(r.Value)] = as
		}
		old := recs
		for range 2 { // a requeued record may be modified again
			require.NoError(k, s.Begin(k.Ctx()))
			forward(k, other, recs, func(rs ...*kgo.Record) kgo.ProduceResults { return p.ProduceSync(k.Ctx(), rs...) })
			k.stage(c, s, recs...)
			require.NoError(k, s.Abort(k.Ctx()))
			recs = k.poll(c, n)
			for _, r := range recs {
				require.Equal(k, want[string(r.Value)], *r.Record)
				require.NotZero(k, r.TopicID)
			}
		}
		require.Equal(k, other, old[0].Topic, "the application's own stays as it is")
		require.NoError(k, s.Begin(k.Ctx()))
		forward(k, other, recs, func(rs ...*kgo.Record) kgo.ProduceResults { return p.ProduceSync(k.Ctx(), rs...) })
		k.stage(c, s, recs...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothingLeft(c)
	})
}

// A share sink gives a record to its task again. It gets the record as it was read, with
// the same lock.
func TestAsRead(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(1)
		c := k.consumer()
		r := k.poll(c, 1)[0]
		want := *r.Record
		forward(k, k.newTopic(), []*shareconsumer.Record{r}, func(rs ...*kgo.Record) kgo.ProduceResults { return k.raw.ProduceSync(k.Ctx(), rs...) })
		again := door.Of(c).AsRead([]*shareconsumer.Record{r})[0]
		require.Equal(k, want, *again.Record)
		require.Equal(k, r.AcquisitionDeadline(), again.AcquisitionDeadline())
		again.Ack(kgo.AckAccept)
		k.flush(c)
		require.False(k, r.Held(), "the lock is the same")
		byHand := &shareconsumer.Record{Record: kgo.StringRecord("made by hand")}
		require.Same(k, byHand, door.Of(c).AsRead([]*shareconsumer.Record{byHand})[0])
	})
}

// An application writes into the bytes of a record, for example to decrypt it in place.
// After an abort the broker sends the record again, so it comes as it was.
func TestOverwrittenRecordsComeAsReadAfterAnAbort(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(1)
		recs[0].Value[0] = 'x'
		k.stage(c, s, recs...)
		require.NoError(k, s.Abort(k.Ctx()))
		again := k.poll(c, 1)
		require.Equal(k, "0", string(again[0].Value))
		again[0].Ack(kgo.AckAccept)
		k.flush(c)
	})
}
