package relaytest_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// requireSifted gives every tenth row a defect. Most of those have good rows with their key before and after them.
func requireSifted(s *shop, topic string) {
	defects := []func(*kgo.Record){
		func(r *kgo.Record) { r.Key = nil },
		func(r *kgo.Record) { padded(r, 3000) },
		func(r *kgo.Record) { padded(r, 6000) },
		func(r *kgo.Record) { r.Timestamp = time.Now().AddDate(1, 0, 0) },
		func(r *kgo.Record) { r.Partition = 7 },
		func(r *kgo.Record) { r.Headers = []kgo.RecordHeader{{Key: "corrupt"}} },
	}
	s.createTopic(topic, 2, "cleanup.policy", "compact", "max.message.bytes", "2000")
	var records []*kgo.Record
	var want, got []int64
	good, isHeld := 0, make(map[string]bool)
	for i := range 600 {
		key := i % 47
		r := s.record(topic, fmt.Sprint(key))
		r.Partition, records = int32(key%2), append(records, r)
		isBad := i%10 == 9
		if isBad {
			defects[i/10%len(defects)](r)
		}
		switch {
		case isHeld[string(r.Key)]:
		case isBad:
			want, isHeld[string(r.Key)] = append(want, int64(i+1)), r.Key != nil
		default:
			good++
			s.expect(r)
		}
	}
	s.store(records...)
	s.exec(`UPDATE {} SET headers = ? WHERE headers IS NOT NULL`, corruptHeaders)

	p := s.start(outbox.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(5000), kgo.UnknownTopicRetries(0)))
	for _, f := range s.awaitFailed(len(want)) {
		got = append(got, f.ID)
	}
	p.awaitPoll()
	require.Equal(s, want, got)
	require.Len(s, p.events.failuresOf("set aside"), len(want))
	require.Equal(s, len(records)-good, s.rows())
	s.verifySent()

	ends, err := s.admin().ListEndOffsets(s.Context(), topic)
	require.NoError(s, err)
	written := 0
	ends.Each(func(o kadm.ListedOffset) { written += int(o.Offset) })
	require.Less(s, written, 3*good)
}

func TestBatchCommitsWithoutItsRejectedRows(t *testing.T) {
	t.Parallel()
	t.Run("TV2", func(t *testing.T) { requireSifted(newShop(t, dbtest.SQLite), "strict") })
	t.Run("TV0", func(t *testing.T) { requireSifted(newShop(t, dbtest.SQLite, txntest.TransactionVersion(0)), "strict") })
}

func TestKafkaCommitsABatchWithoutItsRejectedRows(t *testing.T) {
	s, _ := shopOnKafka(t)
	requireSifted(s, kafkatest.UniqueID(t))
}

// startSifting returns a relay that has just met a rejected row.
func (s *shop) startSifting(opts ...outbox.RelayOpt) *process {
	s.store(&kgo.Record{Topic: s.topic, Timestamp: time.Now().AddDate(1, 0, 0)})
	p := s.start(opts...)
	p.await("the row to be set aside", func() bool {
		require.Less(s, p.Stats().Recoveries, int64(10))
		return p.Stats().SetAside > 0
	})
	require.NoError(s, s.box.Discard(s.Context(), s.db, 1))
	return p
}

func (p *process) failProduces(containing string, err *kerr.Error, times int) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{
		Key: kmsg.Produce.Int16(), Node: faultnet.Any, Times: times, Action: faultnet.Answer, Code: err.Code,
		Match: func(r faultnet.Request) bool { return bytes.Contains(r.Body, []byte(containing)) },
	})
}

func TestReceiptIsNeverSiftedOut(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	p := s.startSifting()
	rejection := p.failProduces(query[string](s, `SELECT box FROM {_state}`), kerr.InvalidRecord, 1)
	s.add(3)
	s.verify()
	require.Equal(t, 1, rejection.Hits())
}

func TestTopicThatFailsInASiftedBatchIsSkipped(t *testing.T) {
	t.Parallel()
	for _, cause := range []*kerr.Error{kerr.TopicAuthorizationFailed, kerr.KafkaStorageError} {
		t.Run(cause.Message, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			p := s.startSifting(outbox.Timeout(3 * time.Second))
			fault := p.failProduces(rowMark, cause, faultnet.Forever)
			s.add(3)
			p.awaitFailure("find topic", cause.Message, 0)
			fault.Remove()
			s.verify()
		})
	}
}

func TestRowIsSetAsideOnlyAfterTheEarlierOnesWithItsKeyAreSent(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.send(s.record(s.topic, "key"))
	s.store(s.record(s.topic, "key"))
	s.exec(`UPDATE {} SET headers = ? WHERE id = 2`, corruptHeaders)
	resume := s.process().freezeAt(step{statement: sqlSetAside}, false)
	defer resume()
	s.verifySent()
}
