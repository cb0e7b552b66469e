package producer_test

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// prepare prepares a transaction with records, and returns it as a store would.
func (k *kit) prepare(p *producer.Producer, rs ...*kgo.Record) txnsession.PreparedTxn {
	k.Helper()
	s := p.TransactionSession()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, p.ProduceSync(k.Ctx(), rs...).FirstErr())
	return k.save(s)
}

func (k *kit) save(s *txnsession.Session) txnsession.PreparedTxn {
	k.Helper()
	prepared, err := s.Prepare(k.Ctx())
	require.NoError(k, err)
	saved, err := txnsession.ParsePreparedTxn(prepared.String())
	require.NoError(k, err)
	require.Equal(k, prepared, saved)
	return saved
}

// takeOver aborts a transaction as a restart of its writer does, and returns the new session.
func (k *kit) takeOver(saved txnsession.PreparedTxn) *txnsession.Session {
	k.Helper()
	s := k.Session(k.nc, saved.TransactionalID)
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// aborted returns a saved transaction that was aborted.
func (k *kit) aborted(rs ...*kgo.Record) txnsession.PreparedTxn {
	k.Helper()
	_, p := k.start()
	saved := k.prepare(p, rs...)
	k.takeOver(saved)
	return saved
}

func (k *kit) commitSaved(saved txnsession.PreparedTxn) error {
	k.Helper()
	s, err := txnsession.ResumePrepared(k.nc, saved)
	require.NoError(k, err)
	defer s.Close(k.Ctx())
	return s.Commit(k.Ctx())
}

func (k *kit) redo(s *txnsession.Session, aborted txnsession.PreparedTxn) txnsession.PreparedTxn {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, producer.Redo(k.Ctx(), s, aborted))
	return k.save(s)
}

// content is what Redo must keep of each record, by partition.
func content(records []*kgo.Record) map[int32][]string {
	all := make(map[int32][]string)
	for _, r := range records {
		text := fmt.Sprintf("%#v %#v %d", r.Key, r.Value, r.Timestamp.UnixMilli())
		for _, h := range r.Headers {
			text += fmt.Sprintf(" %q=%#v", h.Key, h.Value)
		}
		all[r.Partition] = append(all[r.Partition], text)
	}
	return all
}

// varied returns records with and without keys, values and headers.
func (k *kit) varied(n int) (records []*kgo.Record) {
	fields := [][]byte{nil, {}, []byte("text"), {0, 0xff}}
	for i := range n {
		r := &kgo.Record{
			Topic: k.Topic, Partition: int32(i % (parts - 1)), Key: fields[i%4], Value: fields[i/4%4],
			Timestamp: time.Now().Add(-time.Duration(i) * time.Second),
		}
		if i%5 > 0 {
			r.Headers = []kgo.RecordHeader{{Key: "n", Value: fmt.Append(nil, i)}, {Key: "n", Value: fields[i%4]}}
		}
		records = append(records, r)
	}
	return records
}

func TestRedoCopiesOnlyTheAbortedRecordsAndKeepsThemAsTheyWere(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		k.Needs(kafkatest.DescribeTransactions)
		s, p := k.start()
		_, other := k.start()
		want := []*kgo.Record{k.rec(0, "the writer's earlier transaction")}
		k.write(p, want[0])

		records := k.varied(300)
		require.NoError(t, s.Begin(k.Ctx()))
		for some := range slices.Chunk(records, 100) {
			require.NoError(t, p.ProduceSync(k.Ctx(), some...).FirstErr())
			want = append(want, k.rec(0, "another producer's"))
			k.write(other, want[len(want)-1])
		}
		saved := k.save(s)
		require.True(t, strings.HasPrefix(saved.String(), "ktxn2:"), saved)

		for range 3 { // a copy can be aborted too
			successor := k.takeOver(saved)
			err := k.commitSaved(saved)
			require.True(t, txnsession.IsNotCommitted(err), "%v", err)
			require.ErrorContains(t, err, "producer.Redo or 'ktxn redo'")
			saved = k.redo(successor, saved)
		}
		require.NoError(t, k.commitSaved(saved))
		require.Equal(t, content(append(want, records...)), content(k.Committed()))
	})
}

func TestRedoInAPoolOutlivesTheTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		saved := k.prepare(p, k.rec(0, "a"), k.rec(1, "b"))
		bubble.Pass(2 * time.Minute)
		require.True(t, txnsession.IsNotCommitted(k.commitSaved(saved)))

		pool, err := txnsession.NewPool(k.nc, "committer", 1)
		require.NoError(t, err)
		defer pool.Close(k.Ctx())
		require.NoError(t, pool.Initialize(k.Ctx()))
		redone, err := pool.Prepare(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			if err := producer.Redo(ctx, s, saved); err != nil {
				return err
			}
			out, err := producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(time.Second))
			if err == nil {
				out.Produce(ctx, k.rec(0, "behind the copy"), nil)
			}
			return err
		})
		require.NoError(t, err)
		require.NoError(t, k.commitSaved(redone))
		require.Equal(t, [][]string{{"a", "behind the copy"}, {"b"}, nil, nil}, k.committed())
	})
}

func TestRedoDoesNotWaitForAnOlderOpenTransaction(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		older := k.prepare(p, k.rec(0, "older"))
		s := k.session()
		k.redo(s, k.aborted(k.rec(0, "redone")))
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, p.TransactionSession().Commit(k.Ctx()), "%v was still open", older)
		require.Equal(t, []string{"older", "redone"}, k.committed()[0])
	})
}

func TestRedoDoesNotReadWhatLiesBetweenTheRecordsAndTheirMarker(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		saved := k.prepare(p, k.rec(0, "a"))
		_, other := k.start(kgo.ProducerBatchCompression(kgo.NoCompression()))
		for range 10 {
			k.write(other, k.rec(0, strings.Repeat("x", 900_000)))
		}
		s := k.takeOver(saved)
		bubble.Pass(time.Second) // for the marker
		before := k.Requests(kmsg.Fetch)
		k.redo(s, saved)
		require.Equal(t, 2, k.Requests(kmsg.Fetch)-before, "one for the proof, and one for the records")
	})
}

// bufferWatch is a hook that notes the most records that were buffered at once.
type bufferWatch struct {
	mu                   sync.Mutex
	records, mostRecords int
}

func (w *bufferWatch) OnProduceRecordBuffered(*kgo.Record)          { w.add(1) }
func (w *bufferWatch) OnProduceRecordUnbuffered(*kgo.Record, error) { w.add(-1) }

func (w *bufferWatch) add(records int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.records += records
	w.mostRecords = max(w.mostRecords, w.records)
}

func TestRedoStaysWithinTheBufferLimits(t *testing.T) {
	const count, size = 60, 500_000
	for name, tc := range map[string]struct {
		limit       kgo.ProducerOpt
		mostRecords int
	}{
		"records":         {kgo.MaxBufferedRecords(7), 7},
		"bytes":           {kgo.MaxBufferedBytes(3 * size), 3},
		"no limit is set": {kgo.ProducerLinger(0), 8 << 20 / size},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, k *kit) {
				var records []*kgo.Record
				for i := range count {
					records = append(records, k.rec(i%parts, strings.Repeat("x", size)))
				}
				saved := k.aborted(records...)
				var watch bufferWatch
				k.nc = k.client(kgo.WithHooks(&watch))
				s, _ := k.start(tc.limit, kgo.ManualFlushing()) // nothing is sent unless Redo flushes
				require.NoError(t, k.commitSaved(k.redo(s, saved)))
				require.Equal(t, tc.mostRecords, watch.mostRecords)
				require.Len(t, k.Committed(), count)
			})
		})
	}
}

func TestRedoNeedsNoOptionForARecordAboveTheDefaultBatchSize(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		large := strings.Repeat("x", 3<<20) // brokers limit only its compressed size
		_, p := k.start(kgo.ProducerBatchMaxBytes(4 << 20))
		saved := k.prepare(p, k.rec(0, "before"), k.rec(0, large), k.rec(0, "after"))
		s := k.takeOver(saved)
		k.redo(s, saved)
		require.NoError(t, s.Commit(k.Ctx()))
		require.True(t, slices.Equal([]string{"before", large, "after"}, testkit.Values(k.Committed())))
	})
}

func TestRedoOfAnEmptyTransactionDoesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		require.True(t, k.redo(k.session(), k.prepare(p)).Empty)
	})
}

func TestRedoContinuesAtANewLeader(t *testing.T) {
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		saved := k.aborted(k.rec(0, "a"))
		s := k.session()
		for node := range int32(3) {
			require.NoError(k, cluster.MoveLeader(k.Topic, 0, node))
			k.redo(s, saved)
			require.NoError(k, s.Abort(k.Ctx()))
		}
	})
}

// Kafka sends such responses while it reads from tiered storage, and while a restarted leader's high watermark is behind.
func TestRedoRetriesAnEmptyResponse(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		saved := k.aborted(k.rec(0, "a"))
		k.AwaitMarkers()
		empty := faultnet.EmptyFetches(3, func(*kmsg.FetchRequest) bool { return true })
		s := k.session()
		for skip := range 2 { // the proof, and then the copy
			empty.Skip = skip
			fault := k.Net.Inject(empty)
			k.redo(s, saved)
			require.NoError(t, s.Abort(k.Ctx()))
			require.Equal(t, 3, fault.Hits())
		}
	})
}

func TestRedoWorksWithAClientThatGetsNoTopicIDs(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		saved := k.aborted(k.rec(0, "a"))
		k.nc = k.client(kgo.MaxVersions(kversion.V2_7_0()))
		s := k.session()
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, producer.Redo(k.Ctx(), s, saved))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed()[0])
	})
}

func TestRedoKeepsNoRecordsOfOtherProducersWhileItsWritesStall(t *testing.T) {
	const count, size = 40, 900_000
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		s, p := k.start()
		_, other := k.start(kgo.ProducerBatchCompression(kgo.NoCompression()))
		require.NoError(k, s.Begin(k.Ctx()))
		for range count {
			require.NoError(k, p.ProduceSync(k.Ctx(), k.rec(0, "tiny")).FirstErr())
			k.write(other, k.rec(0, strings.Repeat("x", size)))
		}
		saved := k.save(s)
		s = k.takeOver(saved)
		require.NoError(k, s.Begin(k.Ctx()))

		before := liveHeap()
		stall := cluster.Inject(txntest.Fault{
			Key: int16(kmsg.Produce), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.NotEnoughReplicas.Code,
		})
		result := make(chan error)
		go func() { result <- producer.Redo(k.Ctx(), s, saved) }()
		bubble.Pass(2 * time.Second)
		growth := int64(liveHeap()) - int64(before)
		stall.Remove()
		require.NoError(k, <-result)
		require.Positive(k, stall.Hits())
		require.Less(k, growth, int64(count*size/3))
	})
}

// Redo's comment advises this call of For.
func TestRedoUsesTheCodecOfTheSessionsProducer(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		random := make([]byte, 750_000)
		_, _ = rand.Read(random)
		gzip := kgo.ProducerBatchCompression(kgo.GzipCompression())
		_, p := k.start(gzip, kgo.ProducerBatchMaxBytes(2<<20))
		saved := k.prepare(p, k.rec(0, hex.EncodeToString(random)))
		s := k.takeOver(saved)
		require.ErrorIs(t, k.redoFails(saved), kerr.MessageTooLarge, "snappy cannot shorten it")

		_, err := producer.For(s, gzip)
		require.NoError(t, err)
		require.NoError(t, k.commitSaved(k.redo(s, saved)))
		require.Len(t, k.Committed(), 1)
	})
}

func liveHeap() uint64 {
	runtime.GC()
	runtime.GC() // for sync.Pool
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}
