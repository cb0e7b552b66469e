package state

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// Table holds a value for each key of a loop's input, and commits it in the same transaction as the loop's output and
// offsets. So each record changes its key's value exactly once, also with [txnloop.Concurrency] and
// [txnloop.CommitPastGaps].
//
// A record can read and write only the value of its own key. The values are in the memory of the member that has their
// partition, and in a compacted topic, the changelog. A member that gets a partition restores its values from there
// before it calls the handler. To query the values outside a handler, use a [View] of the changelog.
//
// All producers of the input must use the same partitioner. Otherwise a key's records arrive in several partitions, the
// key gets a separate value in each, and no error says so.
//
// A Table only describes all this. It is safe for concurrent use, and several members and loops can share it. Each
// consumer group needs a changelog of its own.
type Table[V any] struct {
	spec  changelog.Spec
	codec Codec[V]
}

// Opt is an option for [NewTable].
type Opt interface{ tableOpt() }

type opt func(*changelog.Spec)

func (opt) tableOpt() {}

// ExpireAfter makes a key lose its value d after it was last set, by the clock of the member. Get does not extend that
// time. A record that was written before the value expired still finds it, however late the loop processes that record.
// So d need not allow for an outage or a backlog. Get goes by the record's timestamp for that. If a producer writes
// old timestamps, its records can find a value for up to an eighth of d, or a second, too long. Those that it
// writes while no loop runs can find any value that has expired since the loop stopped.
//
// Once the loop has committed all input that was written before the expiry, it frees the value within an eighth of d plus
// 30 s. A longer d does not bring such values back. The changelog's retention deletes the record later. Expiry writes
// no tombstones, so a [View] of the changelog still shows expired values, and keeps them in memory until it loads again.
//
// Before you add, change or remove the option, read "Changing ExpireAfter" in docs/reference/state.md.
func ExpireAfter(d time.Duration) Opt {
	return opt(func(s *changelog.Spec) {
		s.Lifetime = d
		if d <= 0 {
			s.Err = invalidf("ExpireAfter is %v; it must be more than 0", d)
		}
	})
}

// AcceptOffsets continues with the changelog's values and the group's offsets as they are, where Run would otherwise
// fail with [ErrMismatch]. Records may then be missing from the values, or be applied twice. It also adopts a changelog
// that another library has written.
//
// The loop logs each mismatch that it accepts. Remove the option once "ktxn check --group GROUP --changelog TOPIC" shows
// every partition as ok, or it will hide the next mistake.
func AcceptOffsets() Opt { return opt(func(s *changelog.Spec) { s.AcceptsOffsets = true }) }

// NewTable describes a table that is stored in the topic changelog. It does no I/O. If an argument is invalid,
// [txnloop.New] and the table's methods fail with [ErrInvalid].
func NewTable[V any](changelog string, c Codec[V], opts ...Opt) *Table[V] {
	t := &Table[V]{codec: c}
	t.spec.Changelog = changelog
	for _, o := range opts {
		if set, ok := o.(opt); ok {
			set(&t.spec)
		} else {
			t.spec.Err = invalidf("an option is nil")
		}
	}
	if c == nil {
		t.spec.Err = errNoCodec
	}
	if !request.IsValidTopic(changelog) {
		t.spec.Err = errTopicName
	}
	return t
}

var errTableNotCreated = invalidf("the Table was not created by NewTable")

// check returns why the table cannot be used, or nil.
func (t *Table[V]) check() error {
	if t == nil || t.spec.Err == nil && t.codec == nil {
		return errTableNotCreated
	}
	return t.spec.Err
}

// fail wraps an error, unless it is nil.
func (t *Table[V]) fail(op string, err error) error {
	switch {
	case err == nil:
		return nil
	case t == nil:
		return &Error{Op: op, Err: err}
	}
	return &Error{op, t.spec.Changelog, err}
}

// Opt returns the option that gives a loop this table. [txnloop.New] rejects it unless the loop's source is a
// [txnloop.ConsumerGroup] with one topic that is not a pattern, and the loop has no other table. Every other option of
// the loop works with a table.
//
// Run then fails before it reads or writes anything if the changelog is missing, is not compacted, has another number
// of partitions than the input, or lacks an ACL. It fails with [ErrMismatch] if a restored partition does not fit the
// group's offset.
func (t *Table[V]) Opt() txnloop.Opt {
	tableOpt := door.PackageOf[*txnloop.Tx]().TableOpt
	if err := t.check(); err != nil {
		return tableOpt(&changelog.Spec{Err: t.fail("new table", err)})
	}
	return tableOpt(&t.spec)
}

// Get returns the value of r's key after all earlier records, and whether it has one. The value shares no memory with
// the table, so call [Table.Set] after you change it. Get reads only from memory.
//
// r is one of the handler's records, and its key counts as it was read. Get fails with [ErrNoKey] if r has no key, and
// with a [*DecodeError] if the codec rejects the value. Any other record, or a loop without the table's [Table.Opt],
// is a mistake that also ends Run.
func (t *Table[V]) Get(tx *txnloop.Tx, r *kgo.Record) (V, bool, error) {
	var none V
	if err := t.check(); err != nil {
		return none, false, t.fail("get", err)
	}
	e, err := door.Of(tx).GetValue(t.spec.Changelog, r)
	if e == "" {
		return none, false, t.fail("get", err)
	}
	value, err := decode(t.codec, e)
	if err != nil {
		return none, false, t.fail("get", err)
	}
	return value, true, nil
}

// Set sets the value of r's key: see [Table.Get] for r. It takes effect as [txnloop.Tx.Produce] does. If the handler
// fails or the transaction is aborted, the repeated call sees the old value again. If the handler rejects r, the
// value is committed with the dead letter.
//
// Set fails for a record that an inbox has passed to its function, because a repeated call skips that function. That
// mistake also ends Run.
//
// A commit writes only each key's last value. If that is too large for the changelog, r fails as for any such output.
func (t *Table[V]) Set(tx *txnloop.Tx, r *kgo.Record, value V) error {
	data, err := t.encode(value)
	if err == nil {
		err = door.Of(tx).SetValue(t.spec.Changelog, r, data)
	}
	return t.fail("set", err)
}

// encode returns the bytes of a value. If it succeeds, they are never nil, which would delete the key.
func (t *Table[V]) encode(value V) ([]byte, error) {
	if err := t.check(); err != nil {
		return nil, err
	}
	data, err := t.codec.Encode(value)
	if data == nil {
		data = []byte{}
	}
	return data, err
}

// Delete removes the value of r's key, if it has one. Otherwise it is like [Table.Set].
func (t *Table[V]) Delete(tx *txnloop.Tx, r *kgo.Record) error {
	err := t.check()
	if err == nil {
		err = door.Of(tx).SetValue(t.spec.Changelog, r, nil)
	}
	return t.fail("delete", err)
}

// CreateChangelog creates the changelog, with as many partitions as the topic input, and with the replication factor
// and min.insync.replicas of the cluster's transaction log. It is compacted. With [ExpireAfter], it has
// cleanup.policy=compact,delete and a retention of twice that time plus a week. Its segment.bytes is 64 MiB, because
// Kafka never compacts the segment that it is writing, and each restore reads that segment.
//
// If the changelog exists, CreateChangelog only checks it, so every process may call it at its start. It fails if ctx
// is done first, and the topic may then have been created.
func (t *Table[V]) CreateChangelog(ctx context.Context, nc *netclient.Client, input string) error {
	tc := door.Of(nc)
	err := t.check()
	switch {
	case err != nil:
	case tc == nil:
		err = errNoNetclient
	case !request.IsValidTopic(input):
		err = fmt.Errorf("input %q: %w", input, errTopicName)
	case input == t.spec.Changelog:
		err = invalidf("the changelog must not be the input topic")
	default:
		err = changelog.Topics{Spec: t.spec, Client: tc, Input: input}.Create(ctx)
	}
	return t.fail("create changelog", err)
}
