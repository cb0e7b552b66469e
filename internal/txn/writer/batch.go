package writer

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// batchState is the stage of a batch's lifecycle. The order matters.
type batchState uint8

const (
	batchOpen     batchState = iota // accepts records
	batchClosed                     // accepts no more records, but is not ready to be sent
	batchReady                      // its bytes are final
	batchSent                       // in a request
	batchAccepted                   // the leader has accepted it; older batches may still await a response
	batchFailed                     // will not be sent again
)

// finished reports whether only the batch's promises remain to be run.
func (s batchState) finished() bool { return s >= batchAccepted }

// batch is a record batch of a partition. Writer.mu guards it, with two exceptions: while
// finishing is set, a worker has exclusive access to buf and header; while the batch is
// in a request, AppendTo reads them.
type batch struct {
	p     *partition
	state batchState
	recs  []promisedRecord
	buf   []byte           // the encoded records, compressed or not
	ctxs  []watchedContext // the records' contexts that can be canceled: see watchContext
	since time.Time        // when the first record was added

	firstMillis, maxMillis int64 // the first record's timestamp, and the largest timestamp
	codec                  kgo.CompressionCodecType
	header                 [headerLen]byte

	// Set when the batch is closed.
	numRecords int
	plainLen   int // the length of buf before compression

	seq        int32
	numbered   bool // seq is set
	compressed bool // compression is done or was skipped
	finishing  bool // a worker is compressing or checksumming it

	req       *request                            // the current or most recent request
	sentLen   int                                 // the length of buf when it was sent
	response  *kmsg.ProduceResponseTopicPartition // its part of req's response, while that is being handled
	retries   int
	uncounted int  // retries that RecordRetries does not limit
	maybeSent bool // an attempt had no definite response, so a broker may have the batch or still receive it
	mayArrive bool // an attempt had no response at all, so the network may still deliver a copy
	abandoned bool // failed while in a request, which still reads buf

	// The result.
	baseOffset   int64 // -1 if the broker did not report it
	appendMillis int64 // -1 if the records keep their timestamps
	err          error
	rejected     int // 1-based position of the record that caused err, or 0
}

// len returns the current length of the batch, including its header.
func (b *batch) len() int { return headerLen + len(b.buf) }

// encodedSize is the length of a record in a batch.
type encodedSize struct {
	body  int // without the length prefix
	total int
}

// fits returns the length that r would have as the next record of the batch, and
// whether the batch would stay within limit.
func (b *batch) fits(r *kgo.Record, millis int64, limit int) (encodedSize, bool) {
	delta := int64(0)
	if len(b.recs) > 0 {
		delta = millis - b.firstMillis
	}
	body := bodyLen(r, delta, int64(len(b.recs)))
	size := encodedSize{body, varintLen(int64(body)) + body}
	return size, b.len()+size.total <= limit && len(b.recs) < math.MaxInt32
}

// add encodes a record. size is the value that fits returned for it.
func (b *batch) add(rec *plainRecord, millis int64, size encodedSize) {
	if len(b.recs) == 0 {
		b.firstMillis, b.maxMillis = millis, millis
	}
	b.maxMillis = max(b.maxMillis, millis)
	b.buf = buffers.grow(b.buf, len(b.buf)+size.total)
	b.buf = appendRecord(b.buf, rec.content, size.body, millis-b.firstMillis, int64(len(b.recs)))
	if len(b.recs) == cap(b.recs) {
		b.recs = records.grow(b.recs, len(b.recs)+1)
	}
	b.recs = append(b.recs, rec.promisedRecord)
}

// freeBuf returns buf to the free list. There must be no readers left.
func (b *batch) freeBuf() {
	if b.buf != nil {
		buffers.put(b.buf)
		b.buf = nil
	}
}

// Field offsets in the header of a v2 record batch.
const (
	headerLen = 61

	atLength      = 8
	atLeaderEpoch = 12
	atMagic       = 16
	atCRC         = 17
	atAttributes  = 21
	atLastOffset  = 23
	atFirstTime   = 27
	atMaxTime     = 35
	atProducerID  = 43
	atEpoch       = 51
	atSequence    = 53
	atCount       = 57

	transactionalBit = 0x10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// writeHeader fills in the header, including the checksum. From then on, the bytes of the
// batch are final: if they changed between attempts, the leader could mistake the retry
// for a different batch.
func (b *batch) writeHeader(producerID int64, epoch int16, seq int32) {
	h := b.header[:]
	clear(h)
	be := binary.BigEndian
	be.PutUint32(h[atLength:], uint32(b.len()-atLeaderEpoch))
	be.PutUint32(h[atLeaderEpoch:], math.MaxUint32) // -1: producers do not know it
	h[atMagic] = 2
	be.PutUint16(h[atAttributes:], uint16(transactionalBit|b.codec&7))
	be.PutUint32(h[atLastOffset:], uint32(b.numRecords-1))
	be.PutUint64(h[atFirstTime:], uint64(b.firstMillis))
	be.PutUint64(h[atMaxTime:], uint64(b.maxMillis))
	be.PutUint64(h[atProducerID:], uint64(producerID))
	be.PutUint16(h[atEpoch:], uint16(epoch))
	be.PutUint32(h[atSequence:], uint32(seq))
	be.PutUint32(h[atCount:], uint32(b.numRecords))
	sum := crc32.Update(0, castagnoli, h[atAttributes:])
	sum = crc32.Update(sum, castagnoli, b.buf)
	be.PutUint32(h[atCRC:], sum)
}

// divide replaces a rejected batch with its parts, preserving its sequence numbers. cuts are the ascending
// indexes at which a new part begins.
func (b *batch) divide(cuts ...int) {
	recs, err := b.decode()
	if err != nil {
		b.failTransaction(fmt.Errorf("%w, and the batch cannot be divided: %w", responseError(b.response), err))
		return
	}
	p := b.p
	from := 0
	parts := make([]*batch, 0, len(cuts)+1)
	for _, to := range append(cuts, len(b.recs)) {
		part := b.part(recs[from:to], addSequence(b.seq, from))
		parts = append(parts, part)
		from = to
	}
	b.freeBuf()
	records.put(b.recs)
	b.recs = nil
	i := slices.Index(p.batches, b)
	p.batches = slices.Replace(p.batches, i, i+1, parts...)
	for _, part := range parts {
		p.tx.w.finish(part)
	}
	if p.sink != nil {
		p.sink.add(p)
	}
}

// part returns a closed batch of recs, which are some of b's records, with the sequence number seq. It
// inherits b's age, contexts and retry counts.
func (b *batch) part(recs []plainRecord, seq int32) *batch {
	part := &batch{
		p: b.p, state: batchClosed, since: b.since, ctxs: slices.Clone(b.ctxs), seq: seq, numbered: true,
		retries: b.retries, uncounted: b.uncounted, maybeSent: b.maybeSent, baseOffset: -1, appendMillis: -1,
	}
	for _, rec := range recs {
		millis := rec.content.Timestamp.UnixMilli()
		size, _ := part.fits(rec.content, millis, math.MaxInt)
		part.add(&rec, millis, size)
	}
	part.numRecords, part.plainLen = len(part.recs), len(part.buf)
	return part
}

// addSequence returns the sequence number n records after seq. They wrap from
// MaxInt32 to 0.
func addSequence(seq int32, n int) int32 {
	return int32((int64(seq) + int64(n)) % (math.MaxInt32 + 1))
}
