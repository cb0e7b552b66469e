package outbox

import (
	"context"
	"database/sql"
	"hash/fnv"
	"math/rand/v2"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/sqltext"
)

// One INSERT stays far below the databases' limits on parameters and on the size of a packet.
const (
	maxInsertRows  = 100
	maxInsertBytes = 1 << 20
)

const (
	insertInto = `INSERT INTO {} (nonce, key_hash, topic, "key", "value", headers, "partition", "timestamp") VALUES `
	insertRow  = `(?, ?, ?, ?, ?, ?, ?, ?)`
)

// Add stores records in tx. They are sent if and only if tx commits. Add does not contact Kafka, and
// neither changes nor keeps the records. After an error, roll tx back: some may have been stored.
//
// tx may take any time. If it commits ten minutes after Add, the relay sends the records then, and other rows do not
// wait for them.
//
// Each record needs a Topic. Its Key, Value and Headers are sent as they are, and nil stays distinct from
// empty. Without a Timestamp, it gets the time at which it is sent. Its Partition counts only if the
// relay has kgo.ManualPartitioner.
//
// Records with the same topic and key are sent in the order of their Add. Across transactions, that holds
// only if each transaction locks a common row before it calls Add. For records keyed by customer, for
// example, update the customer's row first. Without the lock, a transaction could add its record first
// but commit last. Records without a key are sent in any order.
func (b *Box) Add(ctx context.Context, tx Tx, records ...*kgo.Record) error {
	if err := b.checkAdd(tx, records); err != nil {
		return fail("add", err)
	}
	var args []any
	var rows, size int // the number of rows in the next INSERT, and their bytes
	for i, r := range records {
		headers := encodeHeaders(b.headersOf(ctx, r))
		var timestamp sql.NullInt64
		if !r.Timestamp.IsZero() {
			timestamp = sql.NullInt64{Int64: r.Timestamp.UnixMilli(), Valid: true}
		}
		args = append(args, rand.Int64(), keyHash(r), r.Topic, nullable(r.Key), nullable(r.Value), nullable(headers), r.Partition, timestamp)
		rows++
		size += len(r.Key) + len(r.Value) + len(headers)
		hasRoom := rows < maxInsertRows && size < maxInsertBytes
		if hasRoom && i < len(records)-1 {
			continue
		}
		if _, err := tx.ExecContext(ctx, b.table.Expand(insertInto+sqltext.Repeat(insertRow, rows)), args...); err != nil {
			return fail("add", err)
		}
		args = nil
		rows, size = 0, 0
	}
	return nil
}

func (b *Box) checkAdd(tx Tx, records []*kgo.Record) error {
	if err := b.check(); err != nil {
		return err
	}
	if tx == nil || tx == (*sql.Tx)(nil) {
		return invalidf("the transaction is nil")
	}
	for i, r := range records {
		switch {
		case r == nil:
			return invalidf("record %d is nil", i+1)
		case r.Topic == "":
			return invalidf("record %d has no topic", i+1)
		case !request.IsValidTopic(r.Topic):
			return invalidf("record %d has the topic %.300q, but Kafka allows only up to %d ASCII letters, digits, dots, underscores and hyphens", i+1, r.Topic, request.MaxTopicLen)
		}
	}
	return nil
}

// headersOf returns the headers to store for r. With a propagator, they are a copy that includes the trace.
func (b *Box) headersOf(ctx context.Context, r *kgo.Record) []kgo.RecordHeader {
	if b.propagator == nil {
		return r.Headers
	}
	if r.Context != nil {
		ctx = r.Context
	}
	traced := *r
	traced.Headers = slices.Clone(r.Headers)
	b.propagator.InjectTrace(ctx, &traced)
	return traced.Headers
}

// keyHash returns a number that is equal for records that must stay in order, so that a query can cheaply leave out
// those behind a failed row. A collision only makes another key wait too. The hash is a stored format.
func keyHash(r *kgo.Record) int64 {
	if r.Key == nil {
		return rand.Int64()
	}
	h := fnv.New64a()
	_, _ = h.Write(append([]byte(r.Topic), 0))
	_, _ = h.Write(r.Key)
	return int64(h.Sum64())
}

// nullable returns b as a parameter. Some drivers would store a nil slice as an empty value.
func nullable(b []byte) any {
	if b == nil {
		return nil
	}
	return b
}
