package store_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/store"
)

// The scheduler's TestSimulation covers the layers. These tests cover what its model lacks.

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func writesTo(s *store.Store) *store.Writes {
	return store.NewWrites(1, func(int32) *store.Store { return s })
}

// begin returns the transaction of one call that writes a value at a time.
func begin(s *store.Store, key string, value []byte, at time.Time, before *store.Txn) *store.Txn {
	w := writesTo(s)
	w.Set(0, []byte(key), value, at, 0)
	w.Finish()
	w.Keep()
	return store.NewTxn([]*store.Writes{w}, before, store.At(at))
}

func TestALateCommitDoesNotReachTheNextAssignment(t *testing.T) {
	old := store.New(0, nil)
	late := begin(old, "a", []byte("1"), epoch, nil)
	next := store.New(0, old.Close())
	next.Load([]*kgo.Record{{Key: []byte("a"), Value: []byte("2")}}, 2)
	late.Commit()

	e, err := writesTo(next).Get(0, []byte("a"), store.At(time.Now()))
	require.NoError(t, err)
	require.Equal(t, "2", e.Value())
	_, err = writesTo(old).Get(0, []byte("a"), store.At(time.Now()))
	require.ErrorIs(t, err, store.ErrClosed)
}

// Every other transaction is written ahead. The lifetime of the restore differs, as after a deployment.
func TestARestoreHasTheDigestOfEachCommitWhileValuesExpire(t *testing.T) {
	s := store.New(20*time.Second, nil)
	var log []*kgo.Record
	var ahead *store.Txn
	next := func(i int, before *store.Txn) *store.Txn {
		r := &kgo.Record{Key: fmt.Append(nil, i*i%41), Value: fmt.Append(nil, i), Timestamp: epoch.Add(time.Duration(i) * time.Second)}
		if i%7 == 0 {
			r.Value = nil
		}
		log = append(log, r)
		return begin(s, string(r.Key), r.Value, r.Timestamp, before)
	}
	for i := range 200 {
		txn := ahead
		if ahead = nil; txn == nil {
			txn = next(i, nil)
			ahead = next(i+1, txn)
		}
		want := txn.Change(s).Summary()
		for _, expired := range txn.Commit() {
			expired.Sweep()
		}
		restored := store.New(time.Hour, nil)
		restored.Load(log[:i/2], 0)
		restored.SetHorizon(want.Horizon)
		restored.Load(log[i/2:i+1], 0)
		require.Equal(t, want, restored.Contents().Summary)
		require.Equal(t, s.Contents().Bytes, restored.Contents().Bytes)
		require.EqualValues(t, want.Keys, s.Contents().Entries)
	}
}

func TestSweepFreesALargeTable(t *testing.T) {
	s := store.New(time.Minute, nil)
	for i := range 2500 {
		s.Load([]*kgo.Record{{Key: fmt.Append(nil, i), Value: []byte{}, Timestamp: epoch}}, 0)
	}
	require.Equal(t, []*store.Store{s}, begin(s, "young", []byte{}, epoch.Add(time.Hour), nil).Commit())
	s.Sweep()
	require.Equal(t, 1, s.Contents().Entries)
}
