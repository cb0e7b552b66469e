package writer_test

import (
	"bytes"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

// A reader gets each record as it was, with nil and empty values distinguished.
func TestRecordsAreEncodedAsTheyAre(t *testing.T) {
	bytesOrNil := rapid.OneOf(rapid.Just[[]byte](nil), rapid.SliceOfN(rapid.Byte(), 0, 200))
	record := rapid.Custom(func(t *rapid.T) *kgo.Record {
		r := rec(0, "")
		r.Key, r.Value = bytesOrNil.Draw(t, "key"), bytesOrNil.Draw(t, "value")
		r.Timestamp = time.UnixMilli(rapid.Int64Range(0, 4e12).Draw(t, "time"))
		for range rapid.IntRange(0, 3).Draw(t, "headers") {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: rapid.String().Draw(t, "name"), Value: bytesOrNil.Draw(t, "header")})
		}
		return r
	})
	rapid.Check(t, func(rt *rapid.T) {
		want := rapid.SliceOfN(record, 1, 20).Draw(rt, "records")
		r := newRig(t)
		r.begin()
		for _, rc := range want {
			produced := *rc
			r.src.Produce(bg, &produced, nil, true)
		}
		r.commit()
		got := r.brokers.log("t", 0)
		require.Len(rt, got.records, len(want))
		for i, g := range got.records {
			require.Equal(rt, want[i].Key, g.Key)
			require.Equal(rt, want[i].Value, g.Value)
			require.Equal(rt, want[i].Timestamp.UnixMilli(), got.millis[i])
			require.Len(rt, g.Headers, len(want[i].Headers))
			for j, h := range g.Headers {
				require.Equal(rt, want[i].Headers[j].Key, h.Key)
				require.Equal(rt, want[i].Headers[j].Value, h.Value)
			}
		}
	})
}

// A record without a timestamp gets the current time. Timestamps are whole milliseconds.
func TestTimestamps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.begin()
		for i := range 200 { // enough for the clock to start its timer
			rc := rec(0, "v")
			r.src.Produce(bg, rc, nil, true)
			require.LessOrEqual(t, time.Since(rc.Timestamp).Abs(), time.Millisecond)
			time.Sleep(700 * time.Microsecond) // the bubble's clock
			if i == 100 {
				// The writer's clock stops.
				time.Sleep(time.Hour) // the bubble's clock
			}
		}
		own := rec(0, "v")
		own.Timestamp = time.UnixMicro(1_700_000_000_123_999)
		r.src.Produce(bg, own, nil, true)
		r.commit()
		require.True(t, own.Timestamp.Equal(time.UnixMilli(1_700_000_000_123)))
	})
}

// Batches are compressed by each codec, if that makes them smaller.
func TestCompression(t *testing.T) {
	for name, codec := range map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	} {
		t.Run(name, func(t *testing.T) { // in no bubble: the finalizer of the zstd decoder closes one of its channels
			hooks := &hookLog{}
			r := newRig(t, func(r *rig, o *writer.Options) {
				o.Compressor, _ = kgo.DefaultCompressor(codec)
				r.cluster.hooks = append(r.cluster.hooks, hooks)
			})
			noise := make([]byte, 64)
			rng := newRand(1)
			for i := range noise {
				noise[i] = byte(rng.Uint32())
			}
			r.begin()
			p := r.produce(0, strings.Repeat("abc", 10_000), strings.Repeat("x", 50_000)).produce(1, string(noise))
			r.commit()
			p.require(3, nil)
			for _, rc := range p.records {
				require.Equal(t, name != "none" && rc.Partition == 0, rc.Attrs.CompressionType() != 0)
			}
			for _, m := range hooks.batches {
				if m.CompressionType == 0 {
					require.Equal(t, m.UncompressedBytes, m.CompressedBytes)
					continue
				}
				require.Less(t, m.CompressedBytes, m.UncompressedBytes/10)
			}
		})
	}
}

// brokenCompressor fails.
type brokenCompressor struct{}

func (brokenCompressor) Compress(*bytes.Buffer, []byte, ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	return nil, kgo.CodecError
}

func TestBatchStaysPlainIfCompressionFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(_ *rig, o *writer.Options) { o.Compressor = brokenCompressor{} })
		r.begin()
		p := r.produce(0, strings.Repeat("a", 1000))
		r.commit()
		p.require(1, nil)
		require.Zero(t, p.records[0].Attrs.CompressionType())
	})
}

// A record that does not fit into a batch fails before anything is sent.
func TestRecordTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches)
		produce := func(size int) error {
			r.begin()
			r.produce(0, strings.Repeat("x", size))
			err := r.session.commit(bg)
			if err != nil {
				r.abort()
			}
			return err
		}
		err := produce(512)
		var e *writer.TooLargeError
		require.ErrorAs(t, err, &e)
		require.ErrorIs(t, err, kerr.MessageTooLarge)
		require.Equal(t, "t", e.Topic)
		require.EqualValues(t, 512, e.Limit)
		require.Greater(t, e.Size, int32(512+61))
		require.Equal(t, "ProducerBatchMaxBytes", e.Option)
		require.ErrorContains(t, e, "before compression")
		require.ErrorContains(t, e, "kgo.ProducerBatchMaxBytes allows 512")
		require.Empty(t, r.brokers.sent())

		size := 511
		for produce(size) != nil {
			size--
		}
		require.Equal(t, 512, r.brokers.log("t", 0).largest, "the largest batch that fits")
	})
}

func TestRecordTooLargeForTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(r *rig, _ *writer.Options) { r.cluster.maxWrite = 2000 })
		r.begin()
		err := r.src.ProduceSync(bg, rec(0, strings.Repeat("x", 2000))).FirstErr()
		require.ErrorContains(t, err, "kgo.BrokerMaxWriteBytes of the netclient")
		r.abort()
	})
}

// The broker's limit is lower than ours: batches are sent again in halves, in order,
// until they fit.
func TestBatchTooLargeForTheBrokerIsSplit(t *testing.T) {
	each(t, map[string]int{"one in flight": 1, "five in flight": 5}, func(t *testing.T, inflight int) {
		r := newRig(t, func(_ *rig, o *writer.Options) {
			o.BatchMaxBytes = func(string) int32 { return 16 << 10 }
			o.MaxInflight = inflight
		})
		writeMarkers := r.session.holdMarkers()
		r.brokers.log("t", 0).maxSize = 1000
		r.brokers.delay = time.Millisecond
		r.begin()
		want := numbered("value-", 5000)
		p := r.produce(0, want...)
		writeMarkers()
		r.commit()
		p.require(len(want), nil)
		require.Equal(t, want, r.brokers.values("t", 0))
		require.Equal(t, want, p.values())
		for i, rc := range p.records {
			require.EqualValues(t, i, rc.Offset)
		}
	})
}

// A single record that is too large for the broker fails, and those behind it.
func TestRecordTooLargeForTheBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		r.brokers.log("t", 0).maxSize = 200
		r.begin()
		p := r.produce(0, "a", "b", strings.Repeat("x", 300), "c")
		writeMarkers()
		require.ErrorIs(t, r.session.commit(bg), kerr.MessageTooLarge)
		require.Len(t, p.errs, 4)
		require.NoError(t, p.errs[0])
		require.NoError(t, p.errs[1])
		var e *writer.TooLargeError
		require.ErrorAs(t, p.errs[2], &e)
		require.Zero(t, e.Limit)
		require.Empty(t, e.Option)
		require.ErrorContains(t, e, "as sent")
		require.ErrorContains(t, e, "max.message.bytes")
		require.Error(t, p.errs[3])
		r.abort()
	})
}

func TestBatchIsNotSplitInAnAbort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		hold := make(chan struct{})
		r.brokers.first(1, reply{code: kerr.MessageTooLarge.Code, wait: hold})
		r.begin()
		p := r.produce(0, "a", "b")
		writeMarkers()
		synctest.Wait()
		time.AfterFunc(time.Second, func() { close(hold) })
		r.abort()
		p.require(2, kgo.ErrAborting)
		require.NotErrorIs(t, p.errs[0], kerr.MessageTooLarge, "the record itself may fit")
		require.Len(t, r.brokers.sent(), 1)
	})
}

// A batch that is larger than the pooled slices still grows by steps,
// and is not copied for each record.
func TestHugeBatchesGrowBySteps(t *testing.T) {
	for name, batch := range map[string]struct{ records, size int }{
		"many records":  {100_000, 1},
		"large records": {1_000, 32 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			r := &kgo.Record{Timestamp: time.UnixMilli(1), Value: make([]byte, batch.size)}
			var e writer.Encoder
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range batch.records {
				e.Add(r)
			}
			runtime.ReadMemStats(&after)
			e.Finish()
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(200<<20))
		})
	}
}
