package writer

import (
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// avoidance holds the partitions that were passed to Avoid. Writer.mu guards it.
type avoidance struct {
	partitions []coordinator.Partition
	choices    map[*transport.Topic][]int // the results of choice, by the topic's metadata
}

// Avoid treats partitions like those without a leader until its next call: a record that may go to any partition goes
// to one of them only if its topic has no other.
func (w *Writer) Avoid(partitions []coordinator.Partition) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.avoidance = nil
	if len(partitions) > 0 {
		w.avoidance = &avoidance{partitions, make(map[*transport.Topic][]int)}
	}
}

// choice returns the writable partitions of t that are not avoided, or t.writable if there are none.
func (a *avoidance) choice(t *topic) []int {
	choice, isKnown := a.choices[t.metadata]
	if !isKnown {
		for i := range t.metadata.Partitions {
			isAvoided := slices.Contains(a.partitions, coordinator.Partition{Topic: t.name, Index: int32(i)})
			if hasLeader(&t.metadata.Partitions[i]) && !isAvoided {
				choice = append(choice, i)
			}
		}
		a.choices[t.metadata] = choice
	}
	if len(choice) == 0 {
		return t.writable
	}
	return choice
}
