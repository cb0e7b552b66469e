package state_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

func TestAChangedValueIsKeptOnlyAfterSet(t *testing.T) {
	withTable(t, func(k *kit) {
		raw := state.NewTable(changelog, state.Bytes())
		k.write(0, "set=old", "unset=old", "set", "unset", "set", "unset")
		k.startLoop(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if r.Value != nil {
				return raw.Set(tx, r, r.Value)
			}
			value, _, err := raw.Get(tx, r)
			tx.Produce(ctx, &kgo.Record{Topic: output, Value: []byte(string(r.Key) + "=" + string(value))}, nil)
			copy(value, "new")
			if err != nil || string(r.Key) == "unset" {
				return err
			}
			return raw.Set(tx, r, value)
		}), raw.Opt()).commits(6).stop()
		require.Equal(k, []string{"set=old", "unset=old", "set=new", "unset=old"}, k.outputs())
	})
}

func TestATombstoneRemovesAValueThatAViewCannotDecode(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "bad=one")
		v, err := state.NewView(k.Client(), k.Topic, state.JSON[int]())
		require.NoError(k, err)
		k.run(v)
		_, _, err = v.Get(k.Ctx(), []byte("bad"))
		require.ErrorAs(k, err, new(*state.DecodeError))

		k.write(0, "bad")
		require.NoError(k, v.Sync(k.Ctx()))
		_, ok, err := v.Get(k.Ctx(), []byte("bad"))
		require.NoError(k, err)
		require.False(k, ok)
	})
}
