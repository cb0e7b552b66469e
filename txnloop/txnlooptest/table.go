package txnlooptest

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// Table stands in for the values of a handler's [state.Table], without a cluster. Fill it with Set, pass the handler to
// its Call or Replay, and inspect it with Get. A key has one value, whatever the partitions of its records, and no value
// expires. Create a Table with [NewTable]. It is not safe for concurrent use.
type Table[V any] struct {
	codec  state.Codec[V]
	values *store.Store
}

// NewTable returns an empty table. Pass it the same codec as to [state.NewTable].
func NewTable[V any](c state.Codec[V]) *Table[V] { return &Table[V]{c, store.New(0, nil)} }

var errNoTable = errors.New("txnlooptest: a Table needs NewTable and a codec")

func (t *Table[V]) isUsable() bool { return t != nil && t.codec != nil }

// Set gives a key a value, as if an earlier record had.
func (t *Table[V]) Set(key []byte, value V) error {
	if !t.isUsable() {
		return errNoTable
	}
	data, err := t.codec.Encode(value)
	if err == nil {
		writes := writesTo(t.values, 1)
		writes.Set(0, key, append([]byte{}, data...), time.Now(), 0)
		commit(writes)
	}
	return err
}

// Get returns the value of a key, and whether it has one.
func (t *Table[V]) Get(key []byte) (value V, ok bool, _ error) {
	if !t.isUsable() {
		return value, false, errNoTable
	}
	e, err := writesTo(t.values, 1).Get(0, key, store.At(time.Now()))
	if e != "" {
		value, err = t.codec.Decode([]byte(e.Value()))
	}
	return value, e != "" && err == nil, err
}

// Call is the package's [Call] with this table's values. It stores what the handler writes, unless the handler fails.
func (t *Table[V]) Call(ctx context.Context, handle txnloop.Handler, input ...*kgo.Record) (Result, error) {
	if !t.isUsable() {
		return Result{}, errNoTable
	}
	return callAndCommit(ctx, t.values, handle, input)
}

// Replay is the package's [Replay] with this table's values. It stores only what the second call writes.
func (t *Table[V]) Replay(ctx context.Context, handle txnloop.Handler, input ...*kgo.Record) (Result, error) {
	if !t.isUsable() {
		return Result{}, errNoTable
	}
	return replay(ctx, t.values, handle, input)
}

func writesTo(values *store.Store, records int) *store.Writes {
	return store.NewWrites(records, func(int32) *store.Store { return values })
}

func commit(writes *store.Writes) {
	writes.Keep()
	store.NewTxn([]*store.Writes{writes}, nil, store.At(time.Now())).Commit()
}
