package outbox

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Headers and receipts are stored formats, which docs/internals/formats.md specifies. Later releases
// must read them.
const (
	headersVersion = 1
	receiptVersion = 1
)

var errTruncated = errors.New("the data is truncated or corrupt")

func encodeHeaders(headers []kgo.RecordHeader) []byte {
	if len(headers) == 0 {
		return nil
	}
	b := []byte{headersVersion}
	for _, h := range headers {
		b = binary.AppendVarint(b, int64(len(h.Key)))
		b = append(b, h.Key...)
		if h.Value == nil {
			b = binary.AppendVarint(b, -1)
		} else {
			b = binary.AppendVarint(b, int64(len(h.Value)))
			b = append(b, h.Value...)
		}
	}
	return b
}

// decodeHeaders returns headers whose values share b.
func decodeHeaders(b []byte) (headers []kgo.RecordHeader, _ error) {
	if len(b) == 0 {
		return nil, nil
	}
	if b[0] != headersVersion {
		return nil, fmt.Errorf("%w: headers of version %d", ErrVersion, b[0])
	}
	d := decoder{rest: b[1:]}
	for len(d.rest) > 0 {
		key := string(d.bytes())
		value := d.bytes()
		headers = append(headers, kgo.RecordHeader{Key: key, Value: value})
	}
	if d.err != nil {
		return nil, fmt.Errorf("headers: %w", d.err)
	}
	return headers, nil
}

// rowID identifies a row for all time. Its id alone does not, because a restored database reuses ids.
type rowID struct{ id, nonce int64 }

// receipt lists the rows of one Kafka transaction. A box's receipts are numbered from 1.
type receipt struct {
	batch int64 // the receipt's number
	rows  []rowID
}

func (r receipt) encode() []byte {
	b := make([]byte, 0, 2*binary.MaxVarintLen64+9*len(r.rows))
	b = append(b, receiptVersion)
	b = binary.AppendVarint(b, r.batch)
	var previous int64
	for _, row := range r.rows {
		b = binary.AppendVarint(b, row.id-previous)
		b = binary.BigEndian.AppendUint64(b, uint64(row.nonce))
		previous = row.id
	}
	return b
}

func decodeReceipt(b []byte) (r receipt, _ error) {
	if len(b) == 0 {
		return r, errTruncated
	}
	if b[0] != receiptVersion {
		return r, fmt.Errorf("%w: a receipt of version %d", ErrVersion, b[0])
	}
	d := decoder{rest: b[1:]}
	r.batch = d.varint()
	var id int64
	for len(d.rest) > 0 {
		id += d.varint()
		nonce := d.take(8)
		if d.err == nil {
			r.rows = append(r.rows, rowID{id, int64(binary.BigEndian.Uint64(nonce))})
		}
	}
	return r, d.err
}

// decoder reads the fields of a stored format from rest. Its first error sets err and empties rest.
type decoder struct {
	rest []byte
	err  error
}

// truncate records that the data ends too early or is corrupt.
func (d *decoder) truncate() {
	d.rest = nil
	d.err = errTruncated
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.rest)
	if n <= 0 {
		d.truncate()
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// take returns the next n bytes, without copying them.
func (d *decoder) take(n int64) []byte {
	if n < 0 || n > int64(len(d.rest)) {
		d.truncate()
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

// bytes reads a length and that many bytes. A length of -1 stands for nil.
func (d *decoder) bytes() []byte {
	n := d.varint()
	if n == -1 {
		return nil
	}
	return d.take(n)
}
