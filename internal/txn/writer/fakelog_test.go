package writer_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fakeLog is a partition with the producer state that a leader keeps.
type fakeLog struct {
	records []kmsg.Record
	millis  []int64 // their timestamps
	maxSize int     // of a batch; 0 for no limit
	largest int     // batch that was appended

	started bool
	epoch   int16
	nextSeq int32
	recent  []appended // the last five batches
}

type appended struct {
	seq, n     int32
	baseOffset int64
}

// log returns the log of a partition. mu is held, or nothing is in flight.
func (f *fakeBrokers) log(topic string, p int32) *fakeLog {
	key := fmt.Sprintf("%s/%d", topic, p)
	if f.logs[key] == nil {
		f.logs[key] = &fakeLog{}
	}
	return f.logs[key]
}

// values returns the values of a partition's records.
func (f *fakeBrokers) values(topic string, p int32) (values []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.log(topic, p).records {
		values = append(values, string(r.Value))
	}
	return values
}

// recreate replaces a topic by one with the same name, whose partitions are empty and
// know no producer.
func (f *fakeBrokers) recreate(topic string, old, id [16]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.names, old)
	f.names[id] = topic
	for p := range int32(16) {
		delete(f.logs, fmt.Sprintf("%s/%d", topic, p))
	}
}

// append appends a batch, if its size, epoch and sequence number are right.
func (f *fakeBrokers) append(topic string, rp *kmsg.ProduceRequestTopicPartition) (code int16, baseOffset int64) {
	b, records, err := readBatch(rp.Records)
	if err != nil {
		return kerr.CorruptMessage.Code, -1
	}
	l := f.log(topic, rp.Partition)
	if l.maxSize > 0 && len(rp.Records) > l.maxSize {
		return kerr.MessageTooLarge.Code, -1
	}
	switch {
	case l.started && b.ProducerEpoch < l.epoch:
		f.checkf(false, "%s/%d: a batch of epoch %d after %d", topic, rp.Partition, b.ProducerEpoch, l.epoch)
		return kerr.InvalidProducerEpoch.Code, -1
	case l.started && b.ProducerEpoch > l.epoch && b.FirstSequence != 0:
		return kerr.OutOfOrderSequenceNumber.Code, -1
	case !l.started || b.ProducerEpoch > l.epoch:
		l.started, l.epoch, l.nextSeq, l.recent = true, b.ProducerEpoch, b.FirstSequence, nil
	}
	for _, a := range l.recent {
		if a.seq == b.FirstSequence && a.n == b.NumRecords {
			return 0, a.baseOffset
		}
	}
	if b.FirstSequence != l.nextSeq {
		return kerr.OutOfOrderSequenceNumber.Code, -1
	}
	baseOffset = int64(len(l.records))
	l.largest = max(l.largest, len(rp.Records))
	l.records = append(l.records, records...)
	for _, r := range records {
		l.millis = append(l.millis, b.FirstTimestamp+r.TimestampDelta64)
	}
	l.nextSeq = int32((int64(l.nextSeq) + int64(b.NumRecords)) % (1 << 31))
	l.recent = append(l.recent, appended{b.FirstSequence, b.NumRecords, baseOffset})
	l.recent = l.recent[max(0, len(l.recent)-5):]
	return 0, baseOffset
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// readBatch decodes a batch, and checks what can be checked of it.
func readBatch(raw []byte) (b kmsg.RecordBatch, records []kmsg.Record, err error) {
	if err := b.ReadFrom(raw); err != nil {
		return b, nil, fmt.Errorf("unreadable batch: %w", err)
	}
	plain, err := kgo.DefaultDecompressor().Decompress(b.Records, kgo.CompressionCodecType(b.Attributes&7))
	if err != nil {
		return b, nil, err
	}
	for r := bytes.NewReader(plain); r.Len() > 0; {
		start := len(plain) - r.Len()
		n, err := binary.ReadVarint(r)
		if err != nil {
			return b, nil, err
		}
		if _, err := r.Seek(n, io.SeekCurrent); err != nil {
			return b, nil, err
		}
		var rec kmsg.Record
		if err := rec.ReadFrom(plain[start : len(plain)-r.Len()]); err != nil {
			return b, nil, err
		}
		records = append(records, rec)
	}
	last := b.FirstTimestamp
	for _, r := range records {
		last = max(last, b.FirstTimestamp+r.TimestampDelta64)
	}
	switch {
	case int(b.Length) != len(raw)-12, b.Magic != 2, b.Attributes&0x10 == 0:
		err = errors.New("length, magic or attributes are wrong")
	case uint32(b.CRC) != crc32.Checksum(raw[21:], castagnoli):
		err = errors.New("the checksum is wrong")
	case int(b.NumRecords) != len(records), b.LastOffsetDelta != b.NumRecords-1:
		err = fmt.Errorf("%d records, but the header says %d, the last one at %d", len(records), b.NumRecords, b.LastOffsetDelta)
	case b.MaxTimestamp != last:
		err = fmt.Errorf("the largest timestamp is %d, not %d", last, b.MaxTimestamp)
	}
	return b, records, err
}
