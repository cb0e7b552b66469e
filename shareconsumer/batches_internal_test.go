package shareconsumer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
)

var codecs = []kgo.CompressionCodec{
	kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
}

// storedBatch is a batch in a log. Compaction may have removed the records of some of its offsets.
type storedBatch struct {
	first, last int64
	offsets     []int64 // those that have a record
	codec       kgo.CompressionCodec
}

func valueAt(offset int64) []byte { return bytes.Repeat(fmt.Append(nil, offset, ","), 20) }

// encode returns the batch with a valid checksum. plain and compressed edit its records before and after compression.
func (b storedBatch) encode(tb testing.TB, plain, compressed func([]byte) []byte) []byte {
	tb.Helper()
	var records []byte
	for _, offset := range b.offsets {
		r := kmsg.Record{OffsetDelta: int32(offset - b.first), Key: []byte("key"), Value: valueAt(offset)}
		r.Headers = []kmsg.Header{{Key: "name", Value: []byte("value")}}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		records = r.AppendTo(records)
	}
	records = plain(records)
	compressor, err := kgo.DefaultCompressor(b.codec)
	require.NoError(tb, err)
	codec := kgo.CodecNone
	if compressor != nil {
		records, codec = compressor.Compress(new(bytes.Buffer), records)
	}
	records = compressed(records)
	batch := kmsg.RecordBatch{
		FirstOffset: b.first, Length: int32(batchHeader - 12 + len(records)), Magic: 2, Attributes: int16(codec),
		LastOffsetDelta: int32(b.last - b.first), ProducerID: -1, NumRecords: int32(len(b.offsets)), Records: records,
	}
	raw := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

func unchanged(records []byte) []byte { return records }

// damagedFetch is a response of which some batches are damaged, and what the log really has.
type damagedFetch struct {
	raw         []byte
	first, last int64
	exists      map[int64]bool // the offsets that have a record
	isReachable map[int64]bool // those of them whose batch is intact and can be found
	isDamaged   bool
}

func drawFetch(tb testing.TB, rnd *rand.Rand) damagedFetch {
	tb.Helper()
	f := damagedFetch{first: rnd.Int64N(100), exists: make(map[int64]bool), isReachable: make(map[int64]bool)}
	codec := codecs[rnd.IntN(len(codecs))]
	isFramed := true // the earlier batches show where this one begins
	next := f.first
	for range 1 + rnd.IntN(6) {
		b := storedBatch{first: next, last: next + rnd.Int64N(5), codec: codec}
		for offset := b.first; offset <= b.last; offset++ {
			if offset == b.first || rnd.IntN(4) > 0 {
				b.offsets = append(b.offsets, offset)
			}
		}
		raw, isIntact, keepsFrame := drawDamage(tb, rnd, b)
		for _, offset := range b.offsets {
			f.exists[offset] = true
			f.isReachable[offset] = isIntact && isFramed
		}
		f.raw = append(f.raw, raw...)
		f.isDamaged = f.isDamaged || !isIntact
		f.last = b.last
		isFramed = isFramed && keepsFrame
		next = b.last + 1 + rnd.Int64N(2)
	}
	f.last += rnd.Int64N(2) // the broker's record limit may fall among offsets that compaction has removed
	return f
}

// drawDamage encodes b, and damages one in four.
func drawDamage(tb testing.TB, rnd *rand.Rand, b storedBatch) (raw []byte, isIntact, keepsFrame bool) {
	tb.Helper()
	cut := func(records []byte) []byte { return records[:rnd.IntN(len(records)/2)] }
	switch rnd.IntN(16) {
	case 0: // it cannot be decompressed
		return b.encode(tb, unchanged, cut), false, true
	case 1: // it lacks some records, as with a decompressor that stops at a limit
		return b.encode(tb, cut, unchanged), false, true
	case 2: // a byte is wrong, from the magic byte on
		raw = b.encode(tb, unchanged, unchanged)
		raw[16+rnd.IntN(len(raw)-16)] ^= byte(1 + rnd.IntN(255))
		return raw, false, true
	case 3: // its length is wrong
		raw = b.encode(tb, unchanged, unchanged)
		raw[8+rnd.IntN(4)] ^= byte(1 + rnd.IntN(255))
		return raw, false, false
	}
	return b.encode(tb, unchanged, unchanged), true, true
}

// forEachFetch calls check with fetches that are drawn from fixed seeds.
func forEachFetch(t *testing.T, check func(t *testing.T, pr *protocol, f damagedFetch, seed string)) {
	t.Helper()
	pr := idleProtocol(t)
	first, count := testkit.Seeds(t, 1000)
	for seed := first; seed < first+count; seed++ {
		check(t, pr, drawFetch(t, rand.New(rand.NewPCG(seed, 0))), fmt.Sprint("KTXN_SEED=", seed))
	}
}

// idleProtocol returns a consumer that never sends a request.
func idleProtocol(t *testing.T, opts ...Opt) *protocol {
	t.Helper()
	nc, err := netclient.New(kgo.SeedBrokers("127.0.0.1:1")) // never dialed
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	c, err := New(nc, "group", append(opts, Topics("topic"))...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(t.Context()) })
	return &c.proto
}

func acquire(pr *protocol, raw []byte, first, last int64) *decodedPartition {
	return pr.decodePartition(&sharePartition{topic: "topic"}, &kmsg.ShareFetchResponseTopicPartition{
		Records:         raw,
		AcquiredRecords: []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{{FirstOffset: first, LastOffset: last}},
	}, time.Time{})
}

func TestEachAcquiredRecordIsReturnedOrReportedWhicheverBatchIsDamaged(t *testing.T) {
	t.Parallel()
	forEachFetch(t, func(t *testing.T, pr *protocol, f damagedFetch, seed string) {
		got := acquire(pr, f.raw, f.first, f.last)
		fates := make(map[int64][]string)
		note := func(fate string, first, last int64) {
			for offset := first; offset <= last; offset++ {
				fates[offset] = append(fates[offset], fate)
			}
		}
		for _, r := range got.recs {
			require.Equal(t, valueAt(r.offset), r.record.Value, seed)
			note("returned", r.offset, r.offset)
		}
		for _, a := range got.gaps {
			note(map[kgo.AckStatus]string{0: "gap", kgo.AckReject: "rejected"}[a.status], a.first, a.last)
		}
		for _, e := range got.errs {
			corrupt, _ := errors.AsType[*CorruptRecordsError](e)
			note("reported", corrupt.First, corrupt.Last)
		}

		returned, gap, reported := []string{"returned"}, []string{"gap"}, []string{"rejected", "reported"}
		for offset := f.first; offset <= f.last; offset++ {
			var allowed [][]string
			switch {
			case f.isReachable[offset]:
				allowed = [][]string{returned}
			case f.exists[offset]:
				allowed = [][]string{returned, reported}
			case f.isDamaged:
				allowed = [][]string{gap, reported}
			default:
				allowed = [][]string{gap}
			}
			require.Contains(t, allowed, fates[offset], "offset %d, %s", offset, seed)
		}
	})
}

func TestSearchFindsOrReportsEachDroppedRecordWhicheverBatchIsDamaged(t *testing.T) {
	t.Parallel()
	forEachFetch(t, func(t *testing.T, pr *protocol, f damagedFetch, seed string) {
		var reported claimlog.Ranges
		g := &gapReader{proto: pr, topic: "topic", unread: claimlog.Ranges{{First: f.first, Last: f.last}}}
		g.report = func(offsets claimlog.Ranges, _ error) {
			for _, r := range offsets {
				reported.Add(r)
			}
		}
		isFound := make(map[int64]bool)
		for rest := f.raw; len(g.unread) > 0; {
			// A broker begins its response with the batch that has the requested offset.
			for batches, _ := splitBatches(rest); len(batches) > 1 && batches[1].baseOffset() <= g.unread[0].First; batches = batches[1:] {
				rest = rest[len(batches[0]):]
			}
			for _, r := range g.decode(&kmsg.FetchResponseTopicPartition{RecordBatches: rest}) {
				isFound[r.Offset] = true
			}
		}
		for offset := range f.exists {
			isSkipped := g.empty.Has(offset) && !reported.Has(offset)
			require.False(t, isSkipped, "offset %d, %s", offset, seed)
			require.True(t, isFound[offset] || f.isDamaged, "offset %d, %s", offset, seed)
		}
		require.True(t, len(reported) == 0 || f.isDamaged, seed)
	})
}

// A log keeps the format in which a record was written. Such a message can be smaller than a batch's header.
func TestMessagesFromBeforeKafka011AreDecoded(t *testing.T) {
	t.Parallel()
	var raw []byte
	for offset := range int64(2) {
		message := (&kmsg.MessageV1{Offset: offset, Magic: 1, Value: []byte("old")}).AppendTo(nil)
		binary.BigEndian.PutUint32(message[8:], uint32(len(message)-12))
		binary.BigEndian.PutUint32(message[12:], crc32.ChecksumIEEE(message[16:]))
		raw = append(raw, message...)
	}
	raw = append(raw, storedBatch{first: 2, last: 2, offsets: []int64{2}}.encode(t, unchanged, unchanged)...)
	got := acquire(idleProtocol(t), raw, 0, 2)
	require.Len(t, got.recs, 3)
	require.Empty(t, got.gaps)
}

// watchedDecompressor has a weak pointer to each of its results.
type watchedDecompressor struct{ results []weak.Pointer[byte] }

func (w *watchedDecompressor) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	plain, err := kgo.DefaultDecompressor().Decompress(src, codec)
	plain = slices.Clone(plain)
	w.results = append(w.results, weak.Make(&plain[0]))
	return plain, err
}

// Each of many prepared transactions keeps copies of its few records, until a committer ends it.
func TestCopyOfARecordDecodesOnlyItsBatchAndDoesNotKeepIt(t *testing.T) {
	t.Parallel()
	watched := new(watchedDecompressor)
	pr := idleProtocol(t, WithDecompressor(watched))
	var raw []byte
	for first := int64(0); first < 6; first += 2 {
		b := storedBatch{first: first, last: first + 1, offsets: []int64{first, first + 1}, codec: kgo.ZstdCompression()}
		raw = append(raw, b.encode(t, unchanged, unchanged)...)
	}
	got := acquire(pr, raw, 0, 5)
	wanted := &got.recs[3]
	wanted.from = &acquisition{partition: &sharePartition{topic: "topic"}, raw: got.raw}
	watched.results = nil

	copies := pr.reread([]*lockedRecord{wanted}, true)
	runtime.GC()
	require.Len(t, watched.results, 1)
	require.Nil(t, watched.results[0].Value(), "the decompressed batch")
	require.Equal(t, wanted.record, copies[wanted])
}
