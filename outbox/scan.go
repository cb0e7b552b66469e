package outbox

import (
	"database/sql"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// rowScanner reads the result of selectRows. With the conversions of database/sql, which reflect and
// allocate, reading a batch would take longer than sending it.
type rowScanner struct {
	batch, id, nonce, partition, timestamp integer
	failure, key, value, headers           blob
	topic                                  string
	columns                                []any // pointers to the fields above, as the arguments of Scan
}

// scan returns the current row, the state's batch that was selected with it, and whether the row has been set aside.
func (s *rowScanner) scan(rows *sql.Rows) (r row, batch int64, isFailed bool, _ error) {
	if s.columns == nil {
		s.columns = []any{&s.batch, &s.failure, &s.id, &s.nonce, &s.topic, &s.key, &s.value, &s.headers, &s.partition, &s.timestamp}
	}
	if err := rows.Scan(s.columns...); err != nil {
		return r, 0, false, err
	}
	r = row{
		rowID: rowID{s.id.Int64, s.nonce.Int64}, topic: s.topic, size: len(s.key) + len(s.value) + len(s.headers),
		record: kgo.Record{Topic: s.topic, Key: s.key, Value: s.value, Partition: int32(s.partition.Int64)},
	}
	if s.timestamp.Valid {
		r.record.Timestamp = time.UnixMilli(s.timestamp.Int64)
	}
	r.record.Headers, r.err = decodeHeaders(s.headers)
	return r, s.batch.Int64, s.failure != nil, nil
}

// integer is a sql.NullInt64 that scans an int64 without the conversions of database/sql.
type integer struct{ sql.NullInt64 }

func (i *integer) Scan(src any) error {
	if n, ok := src.(int64); ok {
		i.Int64, i.Valid = n, true
		return nil
	}
	return i.NullInt64.Scan(src)
}

// blob is a binary column, which is nil only for NULL. Some drivers return an empty value as a nil slice, which would
// make the record a tombstone.
type blob []byte

func (b *blob) Scan(src any) error {
	switch src := src.(type) {
	case nil:
		*b = nil
	case []byte:
		*b = append([]byte{}, src...)
	case string:
		*b = append([]byte{}, src...)
	default:
		return fmt.Errorf("a value of type %T is not binary", src)
	}
	return nil
}
