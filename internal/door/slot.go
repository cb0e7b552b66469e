package door

import "sync"

// Slot holds a value whose type belongs to a higher layer, as a session holds its writer. Only that type's
// package uses the slot.
type Slot struct {
	once  sync.Once
	value any
}

// Get returns the slot's value, which the first call creates.
func Get[T any](s *Slot, create func() *T) *T {
	s.once.Do(func() { s.value = create() })
	return s.value.(*T)
}
