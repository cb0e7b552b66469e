package claimlog

import (
	"cmp"
	"iter"
	"maps"
	"slices"
)

// Maps are encoded in sorted order, so that the encoding is deterministic.

func sorted[V any](m map[Partition]V) iter.Seq2[Partition, V] {
	return inOrder(m, func(a, b Partition) int {
		return cmp.Or(slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.Index, b.Index))
	})
}

func sortedGroups(m map[string]Done) iter.Seq2[string, Done] { return inOrder(m, cmp.Compare[string]) }

func inOrder[K comparable, V any](m map[K]V, compare func(a, b K) int) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, k := range slices.SortedFunc(maps.Keys(m), compare) {
			if !yield(k, m[k]) {
				return
			}
		}
	}
}
