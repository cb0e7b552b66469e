package outbox

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Headers and receipts are stored formats, which docs/reference/formats.md specifies. Later releases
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
		b = append(binary.AppendVarint(b, int64(len(h.Key))), h.Key...)
		if h.Value == nil {
			b = binary.AppendVarint(b, -1)
		} else {
			b = append(binary.AppendVarint(b, int64(len(h.Value))), h.Value...)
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
		headers = append(headers, kgo.RecordHeader{Key: string(d.bytes()), Value: d.bytes()})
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
	batch int64
	rows  []rowID
}

func (r receipt) encode() []byte {
	b := make([]byte, 0, 2*binary.MaxVarintLen64+9*len(r.rows))
	b = binary.AppendVarint(append(b, receiptVersion), r.batch)
	var previous int64
	for _, row := range r.rows {
		b = binary.BigEndian.AppendUint64(binary.AppendVarint(b, row.id-previous), uint64(row.nonce))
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
	for id := int64(0); len(d.rest) > 0; {
		id += d.varint()
		if nonce := d.take(8); d.err == nil {
			r.rows = append(r.rows, rowID{id, int64(binary.BigEndian.Uint64(nonce))})
		}
	}
	return r, d.err
}

// decoder has nothing left after its first error.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.rest)
	if n <= 0 {
		d.rest, d.err = nil, errTruncated
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

func (d *decoder) take(n int64) (b []byte) {
	if n < 0 || n > int64(len(d.rest)) {
		d.rest, d.err = nil, errTruncated
		return nil
	}
	b, d.rest = d.rest[:n:n], d.rest[n:]
	return b
}

func (d *decoder) bytes() []byte {
	if n := d.varint(); n != -1 {
		return d.take(n)
	}
	return nil
}
