package producer_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Records of committed transactions are seen once and in order, those of aborted ones not
// at all. The session is initialized only once.
func TestCommitAndAbort(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, p := k.start(kgo.ProducerBatchCompression(kgo.Lz4Compression()))
		inits := k.Requests(kmsg.InitProducerID)
		want := make([][]string, parts)
		for round := range 6 {
			require.NoError(t, s.Begin(k.Ctx()))
			var out promised
			for i, v := range numbered(fmt.Sprintf("r%d-", round), 400) {
				p.Produce(k.Ctx(), k.rec(i%parts, v), out.promise)
				if round%2 == 0 {
					want[i%parts] = append(want[i%parts], v)
				}
			}
			if round%2 == 0 {
				require.NoError(t, s.Commit(k.Ctx()))
			} else {
				require.NoError(t, p.Flush(k.Ctx()))
				require.NoError(t, s.Abort(k.Ctx()))
			}
			out.require(t, 400, nil)
			for _, r := range out.recs {
				require.GreaterOrEqual(t, r.Offset, int64(0))
				require.GreaterOrEqual(t, r.ProducerID, int64(0))
			}
		}
		require.NoError(t, p.Close(k.Ctx()))
		require.Equal(t, want, k.committed())
		require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
		if k.Backend.TV0 || k.Kafka != nil { // under TV2, only several leaders cause a registration
			require.Equal(t, k.Backend.TV0, k.Requests(kmsg.AddPartitionsToTxn) > 0)
		}
	})
}

// A transaction begins while the markers of the last one are being written. What brokers
// response then fails no record.
func TestBackToBackTransactions(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		want := make([][]string, parts)
		for round := range 100 {
			require.NoError(t, s.Begin(k.Ctx()))
			for i := range parts {
				v := fmt.Sprint(round)
				p.Produce(k.Ctx(), k.rec(i, v), nil)
				want[i] = append(want[i], v)
			}
			require.NoError(t, s.Commit(k.Ctx()))
		}
		require.Equal(t, want, k.committed())
	})
}

// If the user's MaxVersions rule out the versions that TV2 needs, the pre-TV2 protocol is used.
func TestMaxVersionsRuleOutTV2(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		versions := kversion.V4_0_0()
		versions.SetMaxKeyVersion(int16(kmsg.Produce), 11)
		k.nc = k.client(kgo.MaxVersions(versions))
		_, p := k.start()
		for _, v := range []string{"0", "1", "2"} {
			k.write(p, k.rec(0, v), k.rec(1, v))
		}
		require.NotZero(t, k.Requests(kmsg.AddPartitionsToTxn))
		for _, req := range k.Net.Log() {
			if req.Key == int16(kmsg.Produce) {
				require.LessOrEqual(t, req.Version, int16(11))
			}
		}
		require.Equal(t, [][]string{{"0", "1", "2"}, {"0", "1", "2"}, nil, nil}, k.committed())
	})
}

// If the coordinator rejects a new partition, the transaction fails. Nothing of the
// partitions that were added before is committed.
func TestPartitionCannotBeAdded(t *testing.T) {
	t.Parallel()
	eachTV0(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "a")).FirstErr())
		inj := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.AddPartitionsToTxn), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.TopicAuthorizationFailed.Code})
		require.ErrorIs(t, p.ProduceSync(k.Ctx(), k.rec(1, "b")).FirstErr(), kerr.TopicAuthorizationFailed)
		require.Equal(t, 1, inj.Hits())
		require.Error(t, s.Commit(k.Ctx()))
		require.Zero(t, k.Requests(kmsg.EndTxn))
		require.NoError(t, s.Abort(k.Ctx()))
		require.NotZero(t, k.Requests(kmsg.EndTxn))
		k.write(p, k.rec(0, "c"), k.rec(1, "d"))
		require.Equal(t, [][]string{{"c"}, {"d"}, nil, nil}, k.committed())
	})
}

// A coordinator adds one thing to a transaction at a time and rejects another that comes
// meanwhile. SendOffsets right after Produce does not make it do so.
func TestProduceAndSendOffsetsDoNotCollide(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		testkit.Backend
		keys [2]kmsg.Key
	}{
		{testkit.Embedded, [2]kmsg.Key{kmsg.Produce, kmsg.TxnOffsetCommit}},
		{testkit.EmbeddedTV0, [2]kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn}},
	} {
		t.Run(tc.Name, func(t *testing.T) {
			k := newKit(t, tc.Backend)
			var responded [2]atomic.Int64
			var overlaps atomic.Int64
			for i, key := range tc.keys {
				k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
					Edit: func(kmsg.Request, kmsg.Response) {
						responded[i].Add(1)
						if other := 1 - i; k.Requests(tc.keys[other]) > int(responded[other].Load()) {
							overlaps.Add(1)
						}
					}})
			}
			s, p := k.start()
			group := txnsession.Unfenced(k.id())
			const txns = 30
			for i := range txns {
				require.NoError(t, s.Begin(k.Ctx()))
				p.Produce(k.Ctx(), k.rec(i%parts, "v"), nil)
				require.NoError(t, s.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: int64(i)}}}, group))
				require.NoError(t, s.Commit(k.Ctx()))
			}
			require.GreaterOrEqual(t, responded[0].Load(), int64(txns))
			require.GreaterOrEqual(t, responded[1].Load(), int64(txns))
			require.Less(t, overlaps.Load(), int64(txns/5), "only if a response took more than half a second")
		})
	}
}

// application is a participant that still produces in its Flush.
type application struct {
	p    *producer.Producer
	r    *kgo.Record
	late chan error
}

func (a *application) Flush(ctx context.Context) error {
	go func() { // with another context, records are rejected by now
		a.p.Produce(context.Background(), &kgo.Record{Topic: a.r.Topic}, func(_ *kgo.Record, err error) { a.late <- err })
	}()
	a.p.Produce(ctx, a.r, nil)
	return nil
}

func (*application) Discard(context.Context) error { return nil }
func (*application) Settle(txnsession.Verdict)     {}

func TestProduceInAPhaseWorkFlush(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		require.NoError(t, s.Begin(k.Ctx()))
		a := &application{p: p, r: k.rec(2, "last"), late: make(chan error, 1)}
		_, err := s.Enlist(a, txnsession.PhaseWork)
		require.NoError(t, err)
		require.NoError(t, s.Commit(k.Ctx()))
		require.ErrorIs(t, <-a.late, txnsession.ErrState)
		require.Equal(t, [][]string{nil, nil, {"last"}, nil}, k.committed())
	})
}

// Commit inside a promise waits for that promise. It ends with its context, without having
// sent anything.
func TestCommitInsideAPromise(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		require.NoError(t, s.Begin(k.Ctx()))
		inner := make(chan error, 1)
		p.Produce(k.Ctx(), k.rec(0, "a"), func(*kgo.Record, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			defer cancel()
			inner <- s.Commit(ctx)
		})
		err := <-inner
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, txnsession.NeverSent(err))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, [][]string{{"a"}, nil, nil, nil}, k.committed())
	})
}

// An abort does not wait for a connection that is still being made. The request that is
// encoded when it is there has no records, which every kind of broker accepts.
func TestAbortDuringAConnect(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		var block atomic.Bool
		waiting, release := make(chan struct{}, 100), make(chan struct{})
		k.nc = k.client(netclient.ProduceLanes(2), kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if block.Load() {
				waiting <- struct{}{}
				select {
				case <-release:
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
			return k.Net.Dial(ctx, network, addr)
		}))
		_, other := k.start() // on the other lane, so that metadata is loaded
		s, p := k.start()
		k.write(other, k.rec(0, "other"))
		before := k.Requests(kmsg.Produce)

		require.NoError(t, s.Begin(k.Ctx()))
		block.Store(true)
		var out promised
		p.Produce(k.Ctx(), k.rec(0, "aborted"), out.promise)
		<-waiting
		begun := time.Now()
		require.NoError(t, s.Abort(k.Ctx()))
		require.Less(t, time.Since(begun), 5*time.Second)
		out.require(t, 1, kgo.ErrAborting)
		require.Equal(t, before, k.Requests(kmsg.Produce))
		block.Store(false)
		close(release)

		k.write(p, k.rec(0, "committed"))
		require.Equal(t, before+2, k.Requests(kmsg.Produce), "the empty one and the next, on one connection")
		require.Equal(t, [][]string{{"other", "committed"}, nil, nil, nil}, k.committed())
	})
}

// Batches that exceed the topic's max.message.bytes are split. A single record that does
// fails.
func TestBrokerLimit(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Topic += "-limit"
		k.create(map[string]*string{"max.message.bytes": kadm.StringPtr("2000")})
		s, p := k.start(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(50*time.Millisecond))
		require.NoError(t, s.Begin(k.Ctx()))
		var out promised
		want := numbered(strings.Repeat("x", 50), 500)
		for _, v := range want {
			p.Produce(k.Ctx(), k.rec(0, v), out.promise)
		}
		require.NoError(t, s.Commit(k.Ctx()))
		out.require(t, 500, nil)
		require.Equal(t, [][]string{want, nil, nil, nil}, k.committed())

		require.NoError(t, s.Begin(k.Ctx()))
		err := p.ProduceSync(k.Ctx(), k.rec(0, strings.Repeat("y", 4000))).FirstErr()
		var e *producer.TooLargeError
		require.ErrorAs(t, err, &e)
		require.ErrorIs(t, err, kerr.MessageTooLarge)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
		require.NoError(t, s.Abort(k.Ctx()))
	})
}

// With LogAppendTime, the record gets the time at which the broker has appended it.
func TestLogAppendTime(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Topic += "-time"
		k.create(map[string]*string{"message.timestamp.type": kadm.StringPtr("LogAppendTime")})
		_, p := k.start()
		r := k.rec(0, "a")
		r.Timestamp = time.UnixMilli(1_000_000)
		k.write(p, r)
		if k.Kafka != nil { // kfake keeps the record's own
			require.EqualValues(t, 1, r.Attrs.TimestampType())
			require.WithinDuration(t, time.Now(), r.Timestamp, time.Minute)
		}
	})
}

// A reader gets records as they were, with headers and timestamps, and with nil and empty
// values distinguished.
func TestReaderGetsRecordsAsTheyWere(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		want := []*kgo.Record{
			{Key: []byte("k"), Value: []byte("v"), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("1")}, {Key: "h", Value: nil}, {Key: "", Value: []byte{}}}},
			{Key: []byte("tombstone")}, {Value: []byte{}}, {}, {Key: []byte{}},
			{Value: []byte("old"), Timestamp: time.UnixMilli(1_600_000_000_000)},
		}
		for _, r := range want {
			r.Topic = k.Topic
		}
		k.write(p, want...)
		cl, err := kgo.NewClient(kgo.SeedBrokers(k.Seeds...), kgo.DisableClientMetrics(), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{k.Topic: {0: kgo.NewOffset().AtStart()}}))
		require.NoError(t, err)
		defer cl.Close()
		var got []*kgo.Record
		for ctx := k.Ctx(); len(got) < len(want); {
			fetches := cl.PollFetches(ctx)
			require.NoError(t, fetches.Err())
			got = append(got, fetches.Records()...)
		}
		for i := range want {
			require.Equal(t, want[i].Key, got[i].Key)
			require.Equal(t, want[i].Value, got[i].Value)
			require.Len(t, got[i].Headers, len(want[i].Headers))
			for j, h := range want[i].Headers {
				require.Equal(t, h, got[i].Headers[j])
			}
			require.Equal(t, want[i].Timestamp.UnixMilli(), got[i].Timestamp.UnixMilli())
		}
		require.WithinDuration(t, time.Now(), got[0].Timestamp, time.Minute)
	})
}
