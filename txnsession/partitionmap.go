package txnsession

import "sync"

var (
	ownerMaps    partitionMaps[ownership]
	sequenceMaps partitionMaps[int32]
)

// partitionMaps pools empty maps across all sessions, so an idle session has none, and a
// small transaction does not allocate them.
type partitionMaps[V any] struct{ pool sync.Pool }

// set is (*m)[p] = v for a map that may be nil.
func (ms *partitionMaps[V]) set(m *map[partition]V, p partition, v V) {
	if *m == nil {
		*m, _ = ms.pool.Get().(map[partition]V)
	}
	if *m == nil {
		*m = make(map[partition]V)
	}
	(*m)[p] = v
}

// free sets *m to nil. A large map is not pooled, since clearing it would stay slow.
func (ms *partitionMaps[V]) free(m *map[partition]V) {
	const large = 64
	if *m != nil && len(*m) < large {
		clear(*m)
		ms.pool.Put(*m)
	}
	*m = nil
}
