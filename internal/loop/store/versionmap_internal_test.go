package store

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Two stores have the same three keys, and all keys have the same hash.
func TestKeysWithTheSameHashKeepTheirOwnVersions(t *testing.T) {
	const hash = 7
	random := rand.New(rand.NewPCG(1, 1))
	stores := []*Store{New(0, nil), New(0, nil)}
	m := newVersionMap(0)
	want := make(map[storeKey]*version)
	for range 1000 {
		key := []byte{byte(random.IntN(3))}
		v := &version{store: stores[random.IntN(2)], entry: newEntry(key, nil, time.Time{}), hash: hash}
		old := want[v.storeKey()]
		require.False(t, m.remove(v), "a version that was never added")
		require.Same(t, old, m.get(v.store, key, hash))
		if old != nil && random.IntN(2) == 0 {
			require.True(t, m.remove(old))
			delete(want, v.storeKey())
		} else {
			require.Same(t, old, m.put(v))
			want[v.storeKey()] = v
		}
	}
}
